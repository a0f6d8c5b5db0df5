//! Metrics of ledger repair, placement and balancing. A standalone server has none of them.

use geminga_bookie_client::placement::{Degraded, PlacementStats};
use geminga_broker_node::balancing::BalancingStats;
use geminga_broker_storage::repair::RepairStats;
use geminga_common::metrics::{Labels, Metric, Page};

/// The ledger repair metrics. Only the broker elected to run repair knows how many ledgers are
/// under-replicated.
const REPAIR: &[Metric<RepairStats>] = &[
    Metric::gauge("geminga_repair_leader", "1 on the broker that leads repairs.", |s| f64::from(s.leader)),
    Metric::gauge("geminga_repair_ledgers_due", "Under-replicated closed ledgers.", |s| s.due as f64),
    Metric::gauge("geminga_repair_open_ledgers_due", "Under-replicated open ledgers.", |s| s.open_due as f64),
    Metric::counter("geminga_repair_ledgers_repaired_total", "Ledgers repaired.", |s| s.repaired as f64),
    Metric::counter("geminga_repair_ledgers_looked_at_total", "Ledgers checked.", |s| s.scanned as f64),
    Metric::counter("geminga_repair_entries_copied_total", "Entries copied by repairs.", |s| {
        s.entries as f64
    }),
    Metric::counter("geminga_repair_bytes_copied_total", "Bytes copied by repairs.", |s| s.bytes as f64),
    Metric::gauge("geminga_repair_ledgers_stuck", "Ledgers that cannot be repaired now.", |s| {
        s.stuck.len() as f64
    }),
    Metric::gauge(
        "geminga_repair_bookies_unreachable",
        "Unreachable bookies that are not yet replaced.",
        |s| s.unreachable.len() as f64,
    ),
    Metric::counter("replication_worker_NUM_ENTRIES_READ", COPIED_ENTRIES, |s| s.entries as f64),
    Metric::counter("replication_worker_NUM_ENTRIES_WRITTEN", COPIED_ENTRIES, |s| s.entries as f64),
];

const COPIED_ENTRIES: &str = "Entries copied by repairs.";
const COPIED_BYTES: &str = "Bytes copied by repairs.";

/// The parts of BookKeeper's summaries that Pulsar's recovery dashboard reads. It shows the auditor's `_count`
/// as the number of under-replicated ledgers.
const RECOVERY_SUMMARIES: &[Metric<RepairStats>] = &[
    Metric::gauge("auditor_NUM_UNDER_REPLICATED_LEDGERS_count", "Under-replicated ledgers.", |s| {
        (s.due + s.open_due) as f64
    }),
    Metric::counter("replication_worker_NUM_BYTES_READ_count", COPIED_ENTRIES, |s| s.entries as f64),
    Metric::counter("replication_worker_NUM_BYTES_READ_sum", COPIED_BYTES, |s| s.bytes as f64),
    Metric::counter("replication_worker_NUM_BYTES_WRITTEN_count", COPIED_ENTRIES, |s| s.entries as f64),
    Metric::counter("replication_worker_NUM_BYTES_WRITTEN_sum", COPIED_BYTES, |s| s.bytes as f64),
];

pub(super) const PLACEMENT: &[Metric<PlacementStats>] = &[
    Metric::gauge("geminga_placement_bookies_missing", "Bookies that the last placed ledger lacked.", |s| {
        shortfall(s, |degraded| degraded.bookies)
    }),
    Metric::gauge("geminga_placement_zones_missing", "Zones that the last placed ledger lacked.", |s| {
        shortfall(s, |degraded| degraded.zones)
    }),
    Metric::counter(
        "geminga_bookie_slow_verdicts_total",
        "Times that this broker marked a bookie as slow.",
        |s| s.slow_verdicts as f64,
    ),
];

const BALANCING: &[Metric<BalancingStats>] = &[
    Metric::gauge("geminga_bundles_owned", "Bundles that this broker owns.", |s| s.bundles as f64),
    Metric::gauge("geminga_load_score", "The load that the balancer evens out.", |s| s.score),
    Metric::counter("geminga_bundle_handovers_total", "Bundles handed over.", |s| s.handovers as f64),
    Metric::counter("geminga_bundle_splits_total", "Bundles split.", |s| s.splits as f64),
    Metric::counter("geminga_broker_evictions_total", "Dead or frozen brokers evicted.", |s| {
        s.evictions as f64
    }),
    Metric::gauge(
        "geminga_broker_isolated",
        "1 while broken links keep this broker out of the cluster.",
        |s| f64::from(s.is_isolated),
    ),
    Metric::counter("geminga_broker_isolations_total", "Times that this broker isolated itself.", |s| {
        s.isolations as f64
    }),
    Metric::gauge("geminga_broker_unreachable_brokers", "Brokers that miss this broker's pings.", |s| {
        s.links.unreachable_brokers.len() as f64
    }),
    Metric::gauge("geminga_broker_unreachable_bookies", "Bookies that miss this broker's pings.", |s| {
        s.links.unreachable_bookies.len() as f64
    }),
];

pub(super) fn add_repair(page: &mut Page, cluster: &Labels, stats: &RepairStats) {
    page.add_all(REPAIR, cluster, stats);
    page.add_all(RECOVERY_SUMMARIES, &cluster.with("success", true), stats);
}

pub(super) fn add_balancing(page: &mut Page, cluster: &Labels, stats: &BalancingStats) {
    page.add_all(BALANCING, cluster, stats);
    let broker = cluster.with("broker", &stats.broker);
    let labels = broker.with("metric", "loadBalancing");
    page.gauge("pulsar_lb_cpu_usage", "CPU use in percent of the usable cores.", &labels, stats.cpu_percent);
    let labels = broker.with("metric", "bundleUnloading");
    page.counter("pulsar_lb_unload_bundle_total", "Bundles handed over.", &labels, stats.handovers as f64);
    let labels = broker.with("metric", "bundlesSplit");
    page.counter("pulsar_lb_bundles_split_total", "Bundles split.", &labels, stats.splits as f64);
}

fn shortfall(stats: &PlacementStats, of: fn(&Degraded) -> (usize, usize)) -> f64 {
    let (wanted, found) = stats.degraded.as_ref().map_or((0, 0), of);
    wanted.saturating_sub(found) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_reports_missing_bookies_and_zones_and_slow_bookies() {
        let mut page = Page::default();
        let degraded = Some(Degraded { bookies: (3, 2), zones: (3, 1) });
        page.add_all(PLACEMENT, &Labels::cluster("c"), &PlacementStats { degraded, slow_verdicts: 4 });
        let text = page.encode();
        for line in [
            r#"geminga_placement_bookies_missing{cluster="c"} 1.0"#,
            r#"geminga_placement_zones_missing{cluster="c"} 2.0"#,
            "# TYPE geminga_bookie_slow_verdicts_total counter",
            r#"geminga_bookie_slow_verdicts_total{cluster="c"} 4.0"#,
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
