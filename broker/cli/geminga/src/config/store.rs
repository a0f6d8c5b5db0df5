//! Settings of the bookie's storage engine: table `[standalone.bookie]` or `[bookie.store]`.

use crate::failure;
use anyhow::Context as _;
use geminga_common::config::ByteSize;
use geminga_common::disk::RealDisk;
use geminga_common::error::Code;
use geminga_common::ids::BookieId;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What a bookie may use.
#[derive(Clone, Copy)]
pub(crate) struct Machine {
    pub(crate) cores: usize,
    /// The cgroup's limit in bytes.
    pub(crate) memory: Option<u64>,
}

impl Machine {
    pub(crate) fn detect() -> Self {
        Self { cores: crate::process::cores(), memory: crate::cgroup::memory_limit() }
    }

    /// A busy shard uses about two cores, and the connections that feed it as many.
    fn shards(self) -> u16 {
        let by_memory = self.memory.map_or(u64::MAX, |bytes| bytes / (512 << 20));
        (self.cores as u64 / 4).min(by_memory).clamp(1, 16) as u16
    }
}

/// The configurable subset of [`geminga_bookie::Config`].
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(!default)]
pub(crate) struct Settings {
    /// Name of the bookie, unique in the cluster. Ledger metadata refers to it, so it must never change.
    pub(crate) id: String,
    /// Maximum concurrent journal writes, 1 to 8. Higher values help on disks with slow syncs.
    journal_in_flight: usize,
    /// Size of a journal file: a multiple of 4 KiB, from the largest entry plus 84 KiB to 64 GiB.
    ///
    /// After a crash, the journal is
    /// replayed from the last flush. The write cache is also flushed whenever the padding of small batches to
    /// whole pages adds up to half a file.
    ///
    /// A new file is zeroed before use. If writes are waiting for it, zeroing stops once the file has 32 MiB
    /// and room for four of the largest entries, and the file keeps that size.
    journal_file_size: ByteSize,
    /// Whether adds of 64 KiB or more are written only once, to files that become segments without being copied.
    /// Turn it off if such adds are too slow because the file system commits its own journal for each. It has no
    /// effect with `journal_dirs`.
    bulk_files: bool,
    /// Size of the write cache, 4 KiB to 1 TiB. It is flushed to disk when half full. Writes wait while it is
    /// full. The shards divide it between them. Unless `shards` or `disk_reserve` is set, the default is that much for each.
    pub(crate) write_cache: ByteSize,
    /// Maximum time that an entry stays in the write cache, in milliseconds, 10 to 3600000.
    flush_ms: u64,
    /// Size of the cache of blocks read from disk, at most 1 TiB.
    pub(crate) block_cache: ByteSize,
    /// Maximum size of the cache of segment index tables, at most 1 TiB. Memory is allocated as reads need
    /// it. If it is too small for many topics on a large disk, catch-up reads and recovery reload tables
    /// repeatedly.
    pub(crate) table_cache: ByteSize,
    /// Number of shards, at most 64. Each has its own journal and threads. With 0, an existing store keeps its number, and a new
    /// one gets one for every four cores. A higher number than the store's adds shards at the start, from cluster level 8.
    /// Shards cannot be removed.
    shards: u16,
    /// Additional data directories on separate volumes. Shards are spread over `data_dir` and these, so there
    /// must be fewer of them than shards. Their number is fixed when the store is created.
    more_data_dirs: Vec<PathBuf>,
    /// Journal directories on separate volumes, at most one per shard. If empty, each journal is in its
    /// shard's data directory. Fixed when the store is created.
    journal_dirs: Vec<PathBuf>,
    /// Disk space reserved so that deletion still works on a full disk, at most 1 TiB. With 0, a full disk
    /// may block deletions. The size of one journal file per shard is reserved in addition. Unless `shards` or `write_cache`
    /// is set, the default is that much for each shard.
    disk_reserve: ByteSize,
    /// Free space above which the `disk_*_percent` limits are ignored. 0 always applies them. The standalone
    /// default is not 0 because a developer's disk is often nearly full of other data.
    disk_enough: ByteSize,
    /// Disk usage in percent at which new ledgers are no longer placed on this bookie. Placement resumes 5
    /// points lower.
    disk_warn_percent: u8,
    /// Disk usage in percent at which publishing is rejected. It resumes 2 points lower.
    disk_refuse_percent: u8,
    /// Disk usage in percent at which recovery writes are rejected too. They resume 2 points lower.
    disk_stop_percent: u8,
    /// Period of the scrub, which verifies all stored data, in days, 1 to 365.
    scrub_days: u64,
    /// The number of shards that applies if `shards` is 0.
    #[serde(skip)]
    derived_shards: u16,
    #[serde(skip)]
    has_derived_sizes: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            id: "bookie-0".to_owned(),
            journal_in_flight: 4,
            journal_file_size: ByteSize(32 << 20),
            bulk_files: true,
            write_cache: ByteSize(64 << 20),
            flush_ms: 60_000,
            block_cache: ByteSize(8 << 20),
            table_cache: ByteSize(512 << 20),
            shards: 0,
            more_data_dirs: Vec::new(),
            journal_dirs: Vec::new(),
            disk_reserve: ByteSize(64 << 20),
            disk_enough: ByteSize(0),
            disk_warn_percent: 85,
            disk_refuse_percent: 92,
            disk_stop_percent: 97,
            scrub_days: 14,
            derived_shards: 1,
            has_derived_sizes: false,
        }
    }
}

impl Settings {
    /// The defaults for a standalone server.
    pub(crate) fn standalone() -> Self {
        Self { disk_enough: ByteSize(8 << 30), shards: 1, ..Self::default() }
    }

    /// Resolves `shards = 0` for the store in `dir`, and scales the defaults that the shards share. `is_set` tells whether the
    /// user has set a key of this table.
    pub(crate) fn fit_shards(&mut self, dir: &Path, machine: Machine, is_set: impl Fn(&str) -> bool) {
        if self.shards != 0 {
            return;
        }
        self.has_derived_sizes = !is_set("write_cache") && !is_set("disk_reserve");
        if self.has_derived_sizes {
            self.derived_shards = geminga_bookie::stored_shards(&RealDisk, dir).unwrap_or(machine.shards());
            self.write_cache.0 *= u64::from(self.derived_shards);
            self.disk_reserve.0 *= u64::from(self.derived_shards);
        } else {
            let room = self.write_cache.0.min(self.disk_reserve.0) / geminga_bookie::Config::SHARD_BYTES;
            self.derived_shards = room.clamp(1, machine.shards().into()) as u16;
        }
    }

    /// Validates the settings and builds the store's configuration.
    pub(crate) fn config(
        &self,
        dir: PathBuf,
        cluster: &str,
        message_max: usize,
    ) -> anyhow::Result<geminga_bookie::Config> {
        self.check(dir, cluster, message_max).map_err(|error| {
            failure::coded(Code::CONFIG_INVALID, format_args!("invalid store settings: {error:#}"))
        })
    }

    fn check(
        &self,
        dir: PathBuf,
        cluster: &str,
        message_max: usize,
    ) -> anyhow::Result<geminga_bookie::Config> {
        let id = BookieId::new(&self.id)
            .context("id is not a valid name: use 1 to 255 bytes, without white space or `/`")?;
        anyhow::ensure!((10..=3_600_000).contains(&self.flush_ms), "flush_ms must be 10 to 3600000");
        let sizes = [
            ("journal_file_size", self.journal_file_size, 64 << 30, "64GiB"),
            ("write_cache", self.write_cache, 1 << 40, "1TiB"),
            ("block_cache", self.block_cache, 1 << 40, "1TiB"),
            ("table_cache", self.table_cache, 1 << 40, "1TiB"),
            ("disk_reserve", self.disk_reserve, 1 << 40, "1TiB"),
        ];
        for (key, size, most, text) in sizes {
            anyhow::ensure!(size.0 <= most, "{key} is {size}, it must be at most {text}");
        }
        let mut config = geminga_bookie::Config::new(id, dir, cluster);
        config.journal_in_flight = self.journal_in_flight;
        config.bulk_files = self.bulk_files;
        config.journal_file_size = self.journal_file_size.0;
        config.write_cache = usize::try_from(self.write_cache.0).context("write_cache is too large")?;
        config.flush_interval = Duration::from_millis(self.flush_ms);
        config.block_cache = usize::try_from(self.block_cache.0).context("block_cache is too large")?;
        config.footer_cache = usize::try_from(self.table_cache.0).context("table_cache is too large")?;
        let absolute = |dirs: &[PathBuf]| dirs.iter().map(std::path::absolute).collect::<Result<Vec<_>, _>>();
        config.more_data_dirs = absolute(&self.more_data_dirs)?;
        config.journal_dirs = absolute(&self.journal_dirs)?;
        config.keeps_shards = self.shards == 0;
        config.has_derived_sizes = self.has_derived_sizes;
        config.shards =
            if config.keeps_shards { self.derived_shards.max(config.shards_min()) } else { self.shards };
        config.ballast = self.disk_reserve.0;
        config.watermarks = geminga_bookie::Watermarks {
            no_new_ledgers: self.disk_warn_percent,
            recovery_only: self.disk_refuse_percent,
            nothing: self.disk_stop_percent,
            reopen_new_ledgers: self.disk_warn_percent.saturating_sub(5),
            reopen_adds: self.disk_refuse_percent.saturating_sub(2),
            reopen_recovery: self.disk_stop_percent.saturating_sub(2),
            enough_free: self.disk_enough.0,
        };
        anyhow::ensure!((1..=365).contains(&self.scrub_days), "scrub_days must be 1 to 365");
        config.scrub_period = Duration::from_secs(self.scrub_days * 24 * 3600);
        // An entry holds the largest message plus its metadata.
        config.entry_bytes_max = message_max + geminga_broker::ENTRY_OVERHEAD_MAX;
        // The first journal file is small because the first start waits for its creation, but it must fit the
        // largest entry.
        let first = config.journal_file_size_first.max(config.journal_file_min());
        config.journal_file_size_first = first.min(config.journal_file_size);
        config.validate()?;
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bookie crate's tests and benchmarks use that crate's defaults, so the binary's must be the same.
    #[test]
    fn the_defaults_are_those_of_the_store() {
        let shipped = Settings::default().config("/d".into(), "c", 5 << 20).unwrap();
        let own = geminga_bookie::Config::new(shipped.id.clone(), "/d".into(), "c");
        assert_eq!(
            format!("{shipped:#?}"),
            format!("{:#?}", geminga_bookie::Config { keeps_shards: true, ..own })
        );
    }

    #[test]
    fn the_shards_of_a_new_store_follow_the_machine_and_the_level() {
        let fitted = |mut settings: Settings, cores, memory, level| {
            let is_set = settings.write_cache != Settings::default().write_cache;
            settings.fit_shards(Path::new("/nowhere"), Machine { cores, memory }, |_| is_set);
            let mut config = settings.config("/d".into(), "c", 5 << 20).unwrap();
            config.apply_level(geminga_common::metadata::cluster_level::Level(level));
            (config.shards, config.write_cache >> 20, config.ballast >> 20)
        };
        assert_eq!(fitted(Settings::default(), 2, None, 8), (1, 64, 64));
        assert_eq!(fitted(Settings::default(), 16, None, 8), (4, 256, 256));
        let sized = |mib: u64| Settings {
            write_cache: ByteSize(mib << 20),
            disk_reserve: ByteSize(1 << 30),
            ..Settings::default()
        };
        assert_eq!(fitted(sized(16), 64, None, 8), (1, 16, 1024));
        assert_eq!(fitted(sized(128), 64, None, 8), (2, 128, 1024));
        assert_eq!(fitted(sized(128), 64, None, 7), (1, 128, 1024));
        assert_eq!(fitted(Settings::default(), 128, None, 8).0, 16);
        assert_eq!(fitted(Settings::default(), 16, Some(1 << 30), 8).0, 2);
        assert_eq!(
            fitted(Settings::default(), 16, None, 7),
            (1, 64, 64),
            "release 0.3 must open it with the same settings"
        );
        assert_eq!(fitted(Settings { shards: 3, ..Settings::default() }, 16, None, 7), (3, 64, 64));
        assert_eq!(fitted(Settings::standalone(), 16, None, 8).0, 1);
    }

    #[test]
    fn the_first_journal_file_fits_the_largest_entry() {
        let mut settings = Settings { journal_file_size: ByteSize(128 << 20), ..Settings::default() };
        let config = settings.config("/d".into(), "c", 64 << 20).unwrap();
        assert_eq!(config.journal_file_size_first, config.journal_file_min());
        settings.journal_file_size = ByteSize(32 << 20);
        assert_eq!(settings.config("/d".into(), "c", 5 << 20).unwrap().journal_file_size_first, 8 << 20);
        settings.write_cache = ByteSize(2 << 40);
        let refused = settings.config("/d".into(), "c", 5 << 20).unwrap_err().to_string();
        assert!(refused.contains("write_cache is 2TiB, it must be at most 1TiB"), "{refused}");
        settings.write_cache = ByteSize(64 << 20);
        let refused = settings.config("/d".into(), "c", 64 << 20).unwrap_err().to_string();
        for word in ["GM-6004", "journal_file_size is 33554432 bytes", "needs", "max_message_size"] {
            assert!(refused.contains(word), "`{word}` is missing in {refused}");
        }
    }
}
