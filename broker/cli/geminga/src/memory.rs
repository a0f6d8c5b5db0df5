//! Sizes caches and budgets by the container's memory limit. A key that the configuration file or the
//! environment sets is left alone. `docs/operations/deployment.md` lists the shares.

use crate::{cgroup, config};
use geminga_common::config::ByteSize;
use std::ops::RangeInclusive;
use std::path::Path;

pub(crate) const MIB: u64 = 1 << 20;

/// The memory that one role may use, and the keys that the user has set.
pub(crate) struct MemoryLimit {
    bytes: u64,
    file: toml::Table,
}

impl MemoryLimit {
    /// Returns `None` if the process has no memory limit. `file` is the configuration file.
    pub(crate) fn detect(file: Option<&Path>) -> anyhow::Result<Option<Self>> {
        let Some(bytes) = cgroup::memory_limit() else { return Ok(None) };
        tracing::info!(limit = %ByteSize(bytes), "sizing caches and budgets by the cgroup's memory limit");
        Ok(Some(Self { bytes, file: config::read_table(file)? }))
    }

    /// The limit for each of two roles that share the process.
    pub(crate) fn halved(self) -> Self {
        Self { bytes: self.bytes / 2, ..self }
    }

    /// The limit divided by `divisor`, in whole MiB, and then moved into `range`.
    pub(crate) fn share(&self, divisor: u64, range: RangeInclusive<u64>) -> u64 {
        (self.bytes / divisor / MIB * MIB).min(*range.end()).max(*range.start())
    }

    /// Sets `value` to a [share](Self::share) of the limit, unless the user has set `key`, a full path such
    /// as `broker.service.cache`.
    pub(crate) fn fit(&self, key: &str, value: &mut ByteSize, divisor: u64, range: RangeInclusive<u64>) {
        if !config::is_set(&self.file, key) {
            *value = ByteSize(self.share(divisor, range));
            tracing::info!(key, size = %value, "derived a setting from the memory limit");
        }
    }

    /// Sizes a broker's settings for topics and connections, which are in `table`.
    pub(crate) fn fit_broker(&self, table: &str, config: &mut geminga_broker::Config) {
        self.fit(&format!("{table}.cache"), &mut config.cache, 8, MIB..=4096 * MIB);
        // A larger budget would only lengthen the queues to the bookies.
        let range = config.max_message_size.0..=config.publish_budget.0;
        self.fit(&format!("{table}.publish_budget"), &mut config.publish_budget, 16, range);
        let range = config.max_message_size.0..=config.object_publish_budget.0;
        self.fit(&format!("{table}.object_publish_budget"), &mut config.object_publish_budget, 16, range);
    }

    /// Sizes the caches of a bookie's store, whose settings are in `table`.
    pub(crate) fn fit_store(&self, table: &str, config: &mut config::store::Settings) {
        // The write cache does not grow with the limit, because `disk_reserve` must be able to take a flush of it.
        let range = 8 * MIB..=config.write_cache.0;
        self.fit(&format!("{table}.write_cache"), &mut config.write_cache, 8, range);
        self.fit(&format!("{table}.block_cache"), &mut config.block_cache, 64, MIB..=1024 * MIB);
        self.fit(&format!("{table}.table_cache"), &mut config.table_cache, 8, 8 * MIB..=4096 * MIB);
    }

    /// Sizes the settings of tiered storage, which are in `table`.
    pub(crate) fn fit_offload(&self, table: &str, config: &mut geminga_offload::Config) {
        if config.enabled() {
            self.fit(&format!("{table}.cache"), &mut config.cache, 8, 16 * MIB..=1024 * MIB);
            let range = 16 * MIB..=config.read_in_flight_max.0;
            self.fit(&format!("{table}.read_in_flight_max"), &mut config.read_in_flight_max, 16, range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The broker's cache and publish budget, and the offload cache and read budget, in MiB.
    fn broker_sizes(limit_mib: u64, file: &str) -> [u64; 4] {
        let limit = MemoryLimit { bytes: limit_mib * MIB, file: file.parse().unwrap() };
        let mut service = geminga_broker::Config::default();
        if let Some(given) = limit.file.get("broker") {
            service = given["service"].clone().try_into().unwrap();
        }
        let mut offload = geminga_offload::Config { url: "file:///bucket".into(), ..Default::default() };
        limit.fit_broker("broker.service", &mut service);
        limit.fit_offload("broker.offload", &mut offload);
        service.validate().unwrap();
        offload.validate().unwrap();
        [service.cache, service.publish_budget, offload.cache, offload.read_in_flight_max]
            .map(|it| it.0 / MIB)
    }

    #[test]
    fn sizes_follow_the_limit_and_stay_valid() {
        assert_eq!(broker_sizes(1, ""), [1, 5, 16, 16]);
        assert_eq!(broker_sizes(512, ""), [64, 32, 64, 32]);
        assert_eq!(broker_sizes(1 << 20, ""), [4096, 64, 1024, 88]);
    }

    #[test]
    fn an_explicit_setting_wins_even_if_it_is_the_default() {
        assert_eq!(broker_sizes(512, "broker.service.cache = '32MiB'")[..2], [32, 32]);
        assert_eq!(broker_sizes(512, "broker.service.max_message_size = '50MiB'")[1], 50);
    }
}
