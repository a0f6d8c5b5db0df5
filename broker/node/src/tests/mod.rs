//! Tests of topics, sessions and rules that need a running node.
mod access;
mod gateway;
mod non_persistent;
mod offloading;
mod policies;
mod quotas;
mod sessions;
mod state_tables;
mod topics;
