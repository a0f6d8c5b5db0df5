//! Metrics of each tenant's usage.

use geminga_api::quotas::TenantUsage;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::TenantName;
use std::collections::BTreeMap;

const TENANT: &[Metric<TenantUsage>] = &[
    Metric::counter("geminga_tenant_in_messages_total", "Messages published on this broker.", |u| {
        u.activity.messages_in as f64
    }),
    Metric::counter("geminga_tenant_in_bytes_total", "Bytes published on this broker.", |u| {
        u.activity.bytes_in as f64
    }),
    Metric::counter("geminga_tenant_out_messages_total", "Messages delivered by this broker.", |u| {
        u.activity.messages_out as f64
    }),
    Metric::counter("geminga_tenant_out_bytes_total", "Bytes delivered by this broker.", |u| {
        u.activity.bytes_out as f64
    }),
    Metric::counter(
        "geminga_tenant_object_in_bytes_total",
        "Bytes published on this broker to topics of the class object.",
        |u| u.storage.object_bytes_in as f64,
    ),
    Metric::counter(
        "geminga_tenant_object_log_puts_total",
        "The tenant's share of this broker's log objects.",
        |u| u.storage.object_log_puts as f64,
    ),
    Metric::gauge(
        "geminga_tenant_connections",
        "Connections to this broker with a producer or consumer.",
        |u| u.activity.connections as f64,
    ),
    Metric::gauge("geminga_tenant_storage_bytes", "Stored bytes in the cluster, without replicas.", |u| {
        u.storage_size as f64
    }),
    Metric::gauge("geminga_tenant_offloaded_bytes", "Stored bytes in the cluster's object store.", |u| {
        u.offloaded_storage_size as f64
    }),
    Metric::gauge("geminga_tenant_topics", "Topics and partitions in the cluster.", |u| u.topics as f64),
];

pub(super) fn add(page: &mut Page, cluster: &Labels, tenants: &BTreeMap<TenantName, TenantUsage>) {
    for (tenant, usage) in tenants {
        page.add_all(TENANT, &cluster.with("tenant", tenant), usage);
    }
}
