//! Routes and handlers, one file per resource. Each `routes` function is one section of the route table.

pub(super) mod acls;
mod applied_policies;
pub(super) mod backlog_quotas;
pub(super) mod backups;
pub(super) mod bookies;
pub(super) mod broker_settings;
pub(super) mod broker_stats;
pub(super) mod brokers;
pub(super) mod browse;
pub(super) mod bundle_moves;
pub(super) mod bundles;
pub(super) mod clusters;
pub(super) mod compaction;
pub(super) mod connections;
pub(super) mod delayed_messages;
pub(super) mod explain;
pub(super) mod explain_consumers;
pub(super) mod functions;
pub(super) mod groups;
pub(super) mod history;
pub(super) mod iceberg_catalog;
pub(super) mod inventory;
pub(super) mod isolation;
pub(super) mod ledger_placement;
pub(super) mod load_report;
pub(super) mod lookup;
pub(super) mod message_counts;
pub(super) mod messages;
pub(super) mod mirrors;
pub(super) mod namespace_subscriptions;
pub(super) mod namespaces;
pub(super) mod offline_backlog;
pub(super) mod offload;
mod offload_policies;
pub(super) mod overview;
pub(super) mod partitions;
pub(super) mod permissions;
pub(super) mod policies;
mod policy_checks;
pub(super) mod policy_loss;
mod policy_table;
pub(super) mod produce;
mod produce_encoding;
pub(super) mod properties;
pub(super) mod queues;
pub(super) mod rabbitmq;
pub(super) mod redrive;
pub(super) mod registry;
pub(super) mod replication;
pub(super) mod resource_groups;
pub(super) mod scalable;
pub(super) mod schemas;
pub(super) mod secrets;
pub(super) mod server;
pub(super) mod subscription_rates;
pub(super) mod subscriptions;
pub(super) mod support;
pub(super) mod tables;
pub(super) mod tenant_quotas;
pub(super) mod tenants;
pub(super) mod topic_stats;
pub(super) mod topics;
pub(super) mod transactions;
pub(super) mod users;
pub(super) mod websocket;

pub(crate) use applied_policies::has_initial_value;

use crate::state::require_level;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// User-defined keys and values.
type Properties = BTreeMap<String, String>;

/// Always empty.
#[derive(Serialize, JsonSchema)]
struct EmptyObject {}

/// The pattern of a path below a namespace.
fn namespace_path(suffix: &str) -> String {
    format!("/admin/v2/namespaces/{{tenant}}/{{namespace}}{suffix}")
}

/// The pattern of a path below the topics of a namespace, in either domain.
fn topics_path(suffix: &str) -> String {
    format!("/admin/v2/{{domain:persistent|non-persistent}}/{{tenant}}/{{namespace}}{suffix}")
}

/// The pattern of a path below a topic.
fn topic_path(suffix: &str) -> String {
    topics_path(&format!("/{{topic}}{suffix}"))
}
