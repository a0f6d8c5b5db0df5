//! Tests of the group state machines.

mod assignor;
mod classic;
mod consumer;
mod format;
mod harness;
mod migration;
mod offsets;
mod simulation;
