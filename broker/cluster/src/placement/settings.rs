//! The balancer's settings. `docs/reference/configuration.md` is generated from the doc comments of the
//! fields.

use geminga_common::config::ByteSize;
use serde::{Deserialize, Serialize};

/// Load balancing between the brokers of a cluster. The settings of the leader apply.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BalancerConfig {
    /// Move bundles to even out the load. If off, bundles still move to satisfy isolation policies and
    /// anti-affinity, and new bundles still go to the least loaded broker.
    pub auto_move: bool,
    /// Split bundles that exceed a limit below, or that are too large to even out the load.
    pub auto_split: bool,
    /// Milliseconds between two load reports, 100 to 600000. The balancer acts on the fourth report in a row
    /// that calls for it.
    pub interval_ms: u64,
    /// Percent by which the loads of two brokers may differ from their mean before a bundle moves, 5 to 90.
    pub tolerance_percent: u64,
    /// Milliseconds for which a moved bundle stays on its new broker, 0 to 86400000.
    pub cooldown_ms: u64,
    /// Number of loaded topics above which a bundle is split, at least 2.
    pub bundle_topics_max: u64,
    /// Number of producers and consumers above which a bundle is split, at least 2.
    pub bundle_clients_max: u64,
    /// Messages per second, in and out, above which a bundle is split, at least 1.
    pub bundle_messages_max: u64,
    /// Bytes per second, in and out, above which a bundle is split, at least 1.
    pub bundle_throughput_max: ByteSize,
    /// Number of bundles from which a namespace is no longer split automatically, 1 to 4096.
    pub namespace_bundles_max: u64,
}

impl Default for BalancerConfig {
    fn default() -> Self {
        Self {
            auto_move: true,
            auto_split: true,
            interval_ms: 2_000,
            tolerance_percent: 15,
            cooldown_ms: 60_000,
            bundle_topics_max: 1_000,
            bundle_clients_max: 2_000,
            bundle_messages_max: 300_000,
            bundle_throughput_max: ByteSize(100 << 20),
            namespace_bundles_max: 128,
        }
    }
}
