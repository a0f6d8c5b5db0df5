//! The subcommands of `geminga admin`, one file per noun. Their doc comments are the `--help` text.

pub(crate) mod acls;
pub(crate) mod bookies;
pub(crate) mod brokers;
pub(crate) mod browse;
pub(crate) mod clusters;
mod compaction;
mod cursor;
pub(crate) mod dead_letters;
pub(crate) mod diagnosis;
mod grants;
pub(crate) mod groups;
pub(crate) mod inventory;
pub(crate) mod mirror;
mod mosquitto;
pub(crate) mod namespaces;
pub(crate) mod offload;
pub(crate) mod policies;
mod quotas;
pub(crate) mod schemas;
pub(crate) mod scope;
pub(crate) mod stats;
pub(crate) mod subscriptions;
pub(crate) mod tenants;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod users;
