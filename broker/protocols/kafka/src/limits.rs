//! The limits of a connection, which DescribeConfigs also reports.

use geminga_broker_rules::Config;
use std::time::Duration;

/// Kafka's default. Clients close their idle connections a little earlier.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The largest frame. Some clients fill produce requests up to Kafka's default limit of 100 MiB.
pub(crate) fn frame_max(config: &Config) -> usize {
    (2 * config.max_entry()).max(100 << 20)
}
