//! The broker's `/metrics` page. Topic metrics have Pulsar's names and come from the same snapshot as the
//! REST stats, so the two cannot disagree.

mod cluster;
mod groups;
mod offload;
mod replication;
mod storage;
mod stored;
mod tables;
mod tenants;
mod topics;
mod transactions;
mod wal;

use super::stats::TopicStats;
use crate::state::Rest;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_gateway::groups::LocalGroups;
use geminga_broker_rules::SERVER_VERSION;
use geminga_broker_topic::unloaded_stats::UnloadedTopics;
use geminga_common::metrics::{self, Labels, Page};
use geminga_common::names::TopicName;
use std::collections::HashSet;

/// The page that the caller may see: everything, or only the series of the tenants that it administers.
#[expect(clippy::disallowed_methods, reason = "encoding tens of megabytes would stall the broker's clients")]
pub(super) async fn scrape(rest: &Rest) -> String {
    let page = collect(rest).await;
    match tokio::task::spawn_blocking(|| page.encode()).await {
        Ok(text) => text,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is stopping.
        Err(_) => std::future::pending().await,
    }
}

async fn collect(rest: &Rest) -> Page {
    if rest.session.allows(Permission::Metrics, &Resource::Cluster) {
        let (loaded, unloaded) = rest.backend.0.reported_topics(None).await;
        let (stats, groups) = tokio::join!(rest.backend.stats_of(loaded), rest.backend.0.groups().local());
        return render(rest, &stats, &unloaded, &groups);
    }
    let mut visible: HashSet<_> = rest.namespaces.tenants().into_iter().collect();
    visible.retain(|tenant| rest.session.allows(Permission::Metrics, &Resource::Tenant(tenant.clone())));
    let mut page = Page::default();
    let labels = Labels::cluster(&rest.namespaces.defaults().cluster);
    if !visible.is_empty() {
        let (mut loaded, mut unloaded) = rest.backend.0.reported_topics(None).await;
        loaded.retain(|topic| visible.contains(topic.name().tenant()));
        unloaded.topics.retain(|topic| visible.contains(topic.name.tenant()));
        let (stats, groups) = tokio::join!(rest.backend.stats_of(loaded), rest.backend.0.groups().local());
        stored::add(&mut page, &labels, rest, &stats, &unloaded);
        topics::add(&mut page, &labels, &stats, rest.metrics_level);
        tables::add(&mut page, &labels, rest, |topic| visible.contains(topic.tenant()));
        let groups = groups.iter().filter(|(namespace, _)| visible.contains(namespace.tenant()));
        groups::add(&mut page, &labels, groups, rest.metrics_level);
        let mut usage = rest.backend.1.tenant_usage_on_broker();
        usage.retain(|tenant, _| visible.contains(tenant));
        tenants::add(&mut page, &labels, &usage);
    }
    page
}

/// Renders the whole page.
fn render(
    rest: &Rest,
    stats: &[(TopicName, TopicStats)],
    unloaded: &UnloadedTopics,
    groups: &LocalGroups,
) -> Page {
    let mut page = Page::default();
    let labels = Labels::cluster(&rest.namespaces.defaults().cluster);
    topics::add(&mut page, &labels, stats, rest.metrics_level);
    stored::add(&mut page, &labels, rest, stats, unloaded);
    stored::add_broker(&mut page, &labels, stats, unloaded);
    topics::add_broker(&mut page, &labels, stats);
    tenants::add(&mut page, &labels, &rest.backend.1.tenant_usage_on_broker());
    groups::add(&mut page, &labels, groups.iter(), rest.metrics_level);
    tables::add(&mut page, &labels, rest, |_| true);
    transactions::add(&mut page, &labels, stats);
    rest.backend.0.add_metrics(&mut page, &labels);
    offload::add_broker(&mut page, &labels, rest);
    if let Some(stats) = rest.backend.0.cluster().wal_stats() {
        wal::add(&mut page, &labels, &stats);
    }
    if let Some(stats) = rest.backend.0.cluster().repairs() {
        cluster::add_repair(&mut page, &labels, &stats);
    }
    if rest.balancing.in_cluster() {
        cluster::add_balancing(&mut page, &labels, &rest.balancing.stats());
    }
    if let Some(stats) = rest.backend.0.cluster().placement() {
        page.add_all(cluster::PLACEMENT, &labels, &stats);
    }
    let help = "Time from the arrival of a producer's group of sends at the topic to its last receipt.";
    page.histogram("geminga_publish_latency_seconds", help, &labels, rest.backend.0.publish_latency());
    if let Some(refusals) = rest.backend.0.refusals() {
        let help = "Connections and requests with missing or invalid credentials.";
        page.counter("geminga_authentication_failures_total", help, &labels, refusals.authentication as f64);
        let help = "Requests that were denied for a missing permission.";
        page.counter("geminga_authorization_denials_total", help, &labels, refusals.authorization as f64);
    }
    let version = labels.with("version", SERVER_VERSION);
    page.gauge("pulsar_version_info", "Always 1; the label has the version.", &version, 1.0);
    let open = rest.limiters.pulsar.stats().open as f64;
    page.gauge("pulsar_active_connections", "Open connections of the binary protocol.", &labels, open);
    for limiter in [&rest.limiters.pulsar, &rest.limiters.http] {
        metrics::add_connections(&mut page, &labels, limiter);
    }
    metrics::add_process(&mut page, &labels);
    metrics::add_registered(&mut page);
    page
}
