//! Settings of a bookie's storage engine (the store). The clock and the disk are passed separately.

use crate::shard_map::SHARDS_MAX;
use geminga_common::metadata::cluster_level::Level;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Settings of a bookie's store.
#[derive(Clone, Debug)]
pub struct Config {
    /// Stable name of this bookie.
    pub id: geminga_common::ids::BookieId,
    /// Directory for the identity, the manifest and the segments. By default the journal is in its `journal`
    /// subdirectory.
    pub data_dir: PathBuf,
    /// Name of the cluster, at most 255 bytes. A store that was created for another cluster does not open.
    pub cluster: String,
    /// Number of shards, 1 to 64. Each shard has its own journal, write cache and segments. Memory settings are totals over
    /// all shards.
    pub shards: u16,
    /// Whether `shards` applies only to a new store, so that an existing one keeps its number.
    pub keeps_shards: bool,
    /// Whether `write_cache` and `ballast` follow from the number of shards, and so shrink with it.
    pub has_derived_sizes: bool,
    /// Whether a store with fewer shards gets the missing ones, instead of being refused. Release 0.3 cannot open it afterwards.
    pub may_add_shards: bool,
    /// Additional data directories, for the shards after the first. Their number and order are fixed when the
    /// store is created.
    pub more_data_dirs: Vec<PathBuf>,
    /// Journal directories, ideally on dedicated devices. If empty, each journal is inside its data
    /// directory. Their number and order are fixed when the store is created.
    pub journal_dirs: Vec<PathBuf>,
    /// Journal writes in flight per shard, 1 to 8.
    pub journal_in_flight: usize,
    /// Size of a journal file, in bytes. A flush also starts once page padding in the journal exceeds half of
    /// this size, because replay has to read the padding. A new file is cut short if adds are waiting while
    /// it is zero-filled, but not below four times `journal_file_size_first`.
    pub journal_file_size: u64,
    /// Size of the journal file created at startup, in bytes. Startup waits while it is zero-filled.
    pub journal_file_size_first: u64,
    /// Group commit threshold, in bytes. With N journal writes in flight, another starts once N times this
    /// many bytes are queued. A batch (the records of one journal write) holds at most `batch_bytes *
    /// journal_in_flight` bytes, or one larger entry.
    pub batch_bytes: usize,
    /// Group commit delay. With N journal writes in flight, another starts once an add has waited N times
    /// this long.
    pub batch_age: Duration,
    /// An add of at least this many bytes is large. Small adds overtake it, and it may go to a bulk file.
    pub large_add_bytes: usize,
    /// Whether large adds go to bulk files, which become segments without being copied. That also takes
    /// [`crate::Bookie::allow_bulk_files`], and no `journal_dirs`.
    pub bulk_files: bool,
    /// Size of the write cache, in bytes. A flush starts when it is half full; adds wait when it is full.
    pub write_cache: usize,
    /// Maximum time from the first unflushed record to the start of a flush.
    pub flush_interval: Duration,
    /// Target size of a segment block, in bytes.
    pub block_bytes: usize,
    /// Size of the block cache, in bytes. Each low-priority reader thread has an additional private cache of
    /// a quarter of this size.
    pub block_cache: usize,
    /// Maximum number of segment files kept open between reads, at least 1.
    pub segment_files: usize,
    /// Size of the cache of segment footers (indexes), in bytes. A footer takes about 300 bytes per MiB of
    /// long runs (consecutive entries of a ledger), plus 24 bytes per ledger in the file. Footers are loaded
    /// on demand and reread after eviction.
    pub footer_cache: usize,
    /// Largest entry (header and payload), in bytes.
    pub entry_bytes_max: usize,
    /// Maximum size of the requests that wait for a journal thread, in bytes. Above it, adds fail with
    /// `Unknown`.
    pub inbox_bytes: usize,
    /// Journal space reserved for fences, deletes and seals (which record where a closed ledger ends) when no
    /// new journal file can be created, in bytes.
    pub control_reserve: u64,
    /// Disk usage thresholds at which writes are progressively restricted.
    pub watermarks: crate::Watermarks,
    /// Bytes that ledger recovery and repair may still write once the disk is too full for ordinary adds.
    pub recovery_reserve: u64,
    /// Bytes that cursor logs may still write once the disk is too full for messages. Messages can only be
    /// deleted after their acknowledgements are stored.
    pub cursor_reserve: u64,
    /// Size of the `BALLAST` file, in bytes. The file is truncated when the disk is full, so that a flush, a
    /// new journal file and a manifest update can still succeed. One `journal_file_size` per shard is added
    /// to it. Should be at least `write_cache`. 0 disables it; a full disk may then block deletions.
    pub ballast: u64,
    /// Minimum length of a contiguous deleted range that is freed by punching a hole, in bytes; at least
    /// 4096.
    pub punch_bytes: u64,
    /// Maximum number of holes punched per second. Each takes the disk a few milliseconds.
    pub punch_rate: u32,
    /// The most bytes that one truncation or hole frees, at least 4096. Steps are smaller beside a lightly
    /// loaded journal, whose writes wait for them.
    pub shrink_bytes: u64,
    /// A ledger that has fewer bytes than this in a flush is written to a separate segment file for such
    /// small runs of entries. These files are merged later.
    pub small_run: usize,
    /// Number of similarly sized segments that are merged into one, at least 2. Applies to segments of small
    /// runs (see `small_run`), and to segments below a quarter of `write_cache`, which a lightly loaded store
    /// produces.
    pub merge_count: usize,
    /// Maximum bytes of live (not deleted) data that one merge of segments rewrites.
    pub merge_bytes: u64,
    /// Time in which the scrubber reads and verifies all live segment data once.
    pub scrub_period: Duration,
    /// Maximum read rate of the scrubber, in bytes per second. Takes precedence over `scrub_period`.
    pub scrub_rate: u64,
    /// Threads per shard for tailing reads. Catch-up and repair reads get one thread more, at a lower priority,
    /// because they mostly wait for the disk or for an idle core.
    pub readers: usize,
    /// Refuse to open, before changing anything, if files are missing. Otherwise the store opens with the
    /// remaining data and waits for repair from other replicas. Set this for a store that holds the only
    /// copy.
    pub refuse_losses: bool,
    /// The store has no replicas. Errors and log lines then name corrupt files and do not promise a repair.
    pub only_copy: bool,
    /// The incarnation that ledger metadata refers to. A store that has lost all its `IDENTITY` files keeps
    /// this incarnation, in the data-loss state, so that it is still recognised. With `None` it takes a
    /// random one.
    pub known: Option<geminga_common::ids::Incarnation>,
    /// The boot count (number of starts of the store) recorded in metadata. A store that has lost all its
    /// `IDENTITY` files continues from at least this count, so that it does not look rolled back. Default 0.
    pub known_boot: u64,
    /// Random seed for the identity of a new store. `None` uses the system's randomness.
    pub seed: Option<u64>,
}

/// A setting is out of range.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

impl Config {
    /// The default write cache and ballast of one shard, in bytes.
    pub const SHARD_BYTES: u64 = 64 << 20;

    /// Defaults for a store in `data_dir`.
    #[must_use]
    pub fn new(id: geminga_common::ids::BookieId, data_dir: PathBuf, cluster: &str) -> Self {
        Self {
            id,
            data_dir,
            cluster: cluster.to_owned(),
            shards: 1,
            keeps_shards: false,
            has_derived_sizes: false,
            may_add_shards: false,
            more_data_dirs: Vec::new(),
            journal_dirs: Vec::new(),
            journal_in_flight: 4,
            journal_file_size: 32 << 20,
            journal_file_size_first: 8 << 20,
            batch_bytes: 512 << 10,
            batch_age: Duration::from_millis(1),
            large_add_bytes: geminga_bookie_client::lanes::LARGE_ADD_BYTES,
            bulk_files: true,
            write_cache: Self::SHARD_BYTES as usize,
            flush_interval: Duration::from_secs(60),
            block_bytes: 128 << 10,
            block_cache: 8 << 20,
            segment_files: 100,
            footer_cache: 512 << 20,
            entry_bytes_max: (5 << 20) + (64 << 10),
            inbox_bytes: 256 << 20,
            control_reserve: 64 << 10,
            watermarks: crate::Watermarks::default(),
            recovery_reserve: 256 << 20,
            cursor_reserve: 64 << 20,
            ballast: Self::SHARD_BYTES,
            punch_bytes: 1 << 20,
            punch_rate: 100,
            shrink_bytes: 8 << 20,
            small_run: 64 << 10,
            merge_count: 8,
            merge_bytes: 256 << 20,
            scrub_period: Duration::from_secs(14 * 24 * 3600),
            scrub_rate: 16 << 20,
            readers: 2,
            refuse_losses: false,
            only_copy: false,
            known: None,
            known_boot: 0,
            seed: None,
        }
    }

    /// All configured directories: the first data directory, the additional ones, then the journal
    /// directories.
    pub fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.data_dir).chain(&self.more_data_dirs).chain(&self.journal_dirs)
    }

    /// The numbers of data directories and of separate journal directories.
    pub(crate) fn directory_counts(&self) -> (u16, u16) {
        (1 + self.more_data_dirs.len() as u16, self.journal_dirs.len() as u16)
    }

    /// The fewest shards that use all directories.
    #[must_use]
    pub fn shards_min(&self) -> u16 {
        let (data_dirs, journal_dirs) = self.directory_counts();
        data_dirs.max(journal_dirs)
    }

    /// Keeps the store usable by the previous release, with the same settings, until the cluster level is raised.
    pub fn apply_level(&mut self, level: Level) {
        self.may_add_shards = level >= Level::ADDED_SHARDS;
        if self.keeps_shards && !self.may_add_shards {
            self.shards = self.shards_min();
            if self.has_derived_sizes {
                self.write_cache = self.write_cache.min(Self::SHARD_BYTES as usize);
                self.ballast = self.ballast.min(Self::SHARD_BYTES);
            }
        }
    }

    /// Maximum size of a journal batch (one write) in bytes, unless a single record is larger.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.batch_bytes * self.journal_in_flight
    }

    /// Maximum size of a journal batch (one write) on disk, including its header and padding.
    pub(crate) fn journal_batch_max(&self) -> u64 {
        // The two extra pages cover the headers, and small records that share the last page of a large entry.
        (self.batch_bytes_max().max(self.entry_bytes_max) as u64 + 2 * 4096).next_multiple_of(4096)
    }

    /// Minimum size of a journal file, in bytes: room for the largest entry, its headers and
    /// `control_reserve` (space kept for fences and deletes), rounded up to whole pages.
    #[must_use]
    pub fn journal_file_min(&self) -> u64 {
        (self.entry_bytes_max as u64 + self.control_reserve + 5 * 4096).next_multiple_of(4096)
    }

    /// Checks that every setting is within its allowed range.
    ///
    /// # Errors
    /// Names the first setting that is out of range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.holds_largest("journal_file_size", self.journal_file_size)?;
        self.holds_largest("journal_file_size_first", self.journal_file_size_first)?;
        let mut given = BTreeSet::new();
        if let Some(twice) = self.directories().find(|dir| !given.insert(*dir)) {
            return Err(ConfigError(format!("the directory {} is given twice", twice.display())));
        }
        let rules = [
            ((1..=8).contains(&self.journal_in_flight), "journal_in_flight must be 1 to 8"),
            (
                self.journal_file_size.is_multiple_of(4096)
                    && self.journal_file_size_first.is_multiple_of(4096),
                "journal file sizes must be multiples of 4096",
            ),
            (self.cluster.len() <= 255, "cluster id is longer than 255 bytes"),
            (self.entry_bytes_max <= 1 << 30, "entry_bytes_max must be at most 1 GiB"),
            (self.readers >= 1, "readers must be at least 1"),
            (self.write_cache >= 4096, "write_cache must be at least 4096"),
            (
                self.watermarks.is_valid(),
                "disk watermarks must ascend, and each reopen threshold must be below its watermark",
            ),
            (
                self.punch_bytes >= 4096 && self.punch_rate >= 1,
                "punch_bytes must be at least 4096 and punch_rate at least 1",
            ),
            (self.shrink_bytes >= 4096, "shrink_bytes must be at least 4096"),
            (self.segment_files >= 1, "segment_files must be at least 1"),
            (self.merge_count >= 2, "merge_count must be at least 2"),
            ((1..=SHARDS_MAX).contains(&self.shards), "shards must be 1 to 64"),
            (
                self.more_data_dirs.len() < usize::from(self.shards)
                    && self.journal_dirs.len() <= usize::from(self.shards),
                "neither data nor journal directories may outnumber the shards",
            ),
            (self.scrub_rate >= 4096, "scrub_rate must be at least 4096"),
            (self.scrub_period >= Duration::from_secs(1), "scrub_period must be at least a second"),
        ];
        match rules.iter().find(|(good, _)| !good) {
            Some((_, text)) => Err(ConfigError((*text).to_owned())),
            None => Ok(()),
        }
    }

    fn holds_largest(&self, key: &str, bytes: u64) -> Result<(), ConfigError> {
        let min = self.journal_file_min();
        let entry = self.entry_bytes_max;
        if bytes >= min {
            return Ok(());
        }
        Err(ConfigError(format!(
            "{key} is {bytes} bytes, but the largest entry ({entry} bytes) needs {min}. Raise {key}, or \
             lower max_message_size"
        )))
    }

    /// The settings of one shard, with memory and reserves divided by the number of shards.
    pub(crate) fn share(&self, shards: u16) -> std::sync::Arc<Self> {
        let n = usize::from(shards);
        std::sync::Arc::new(Self {
            write_cache: (self.write_cache / n).max(4096),
            block_cache: self.block_cache / n,
            inbox_bytes: self.inbox_bytes / n,
            recovery_reserve: self.recovery_reserve / n as u64,
            cursor_reserve: self.cursor_reserve / n as u64,
            ballast: if self.ballast == 0 { 0 } else { self.ballast / n as u64 + self.journal_file_size },
            scrub_rate: (self.scrub_rate / n as u64).max(4096),
            ..self.clone()
        })
    }
}
