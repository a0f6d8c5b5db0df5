//! Metadata rollback detection. A store keeps a counter both in metadata and in its `SEEN` file, and
//! increments it periodically while it writes. It serves nothing while the metadata is older than its
//! counter, or while another bookie reports a rollback. The same counter detects a rollback of the store's
//! own volume. The client crate's `RollbackRecord` has the rules for comparing.
//!
//! The counter is committed in metadata before it is written to the disk. If the disk write is lost, only the
//! most recent period goes undetected. An idle store does not increment the counter, so its disk stays idle.

use super::registration::{BACKOFF, with_retries};
use super::{NodeDeps, NodeError};
use crate::Bookie;
use crate::format::rollback_counter as format;
use crate::injected_bugs::{InjectedBug, active};
use crate::store::{read_file, replace_file};
use geminga_bookie_client::ledgers::next_unleased;
use geminga_bookie_client::registry::rollback_detection::{
    self, COUNTER_INTERVAL, ObservedMetadata, RollbackRecord,
};
use geminga_common::clock::Clock;
use geminga_common::disk::Disk;
use geminga_common::error::Code;
use geminga_common::ids::{BookieId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::retry::Reminders;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const FILE: &str = "SEEN";
/// Interval for checking whether the store has written anything. The check is a few atomic loads.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the last increment of the rollback detection counter, at shutdown.
const FINAL_UPDATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the rollback detection counter from the store's `SEEN` file. Returns 0 if the file is missing,
/// corrupt or written under another bookie name.
///
/// # Errors
/// The disk cannot be read.
pub fn read_counter(disk: &dyn Disk, data_dir: &Path, id: &BookieId) -> io::Result<u64> {
    let Some(bytes) = read_file(disk, &data_dir.join(FILE))? else { return Ok(0) };
    let seen = format::decode(&bytes);
    if seen.is_none() {
        tracing::warn!(
            file = %data_dir.join(FILE).display(),
            "counter file is unreadable: cannot check for a rollback of the metadata or of this store"
        );
    }
    let own = seen.filter(|(_, name)| name == id.as_str() && !active(InjectedBug::OlderMetadataTrusted));
    Ok(own.map_or(0, |(count, _)| count))
}

/// Durably writes the rollback detection counter to the store's `SEEN` file. The value must already be
/// committed in the metadata store.
///
/// # Errors
/// The write failed. The file then holds either the old or the new value.
pub fn write_counter(disk: &dyn Disk, data_dir: &Path, id: &BookieId, count: u64) -> io::Result<()> {
    replace_file(disk, data_dir, FILE, &format::encode(count, id.as_str()))
}

/// Detects that the cluster metadata or this bookie's disk was restored to an older state. It keeps a counter
/// in both, increments it and compares the two.
#[derive(Clone)]
pub(super) struct RollbackDetector {
    pub(super) meta: Arc<dyn MetadataStore>,
    pub(super) keys: Keys,
    pub(super) bookie: Bookie,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) data_dir: PathBuf,
    pub(super) tasks: TaskGroup,
    /// The highest counter value submitted for writing to the `SEEN` file. Locked during the write, so that
    /// an abandoned write cannot overwrite a later one.
    pub(super) highest: Arc<Mutex<u64>>,
}

impl RollbackDetector {
    pub(super) fn new(config: &crate::Config, parts: &NodeDeps, bookie: &Bookie, tasks: &TaskGroup) -> Self {
        Self {
            meta: parts.metadata.clone(),
            keys: Keys::new(&config.cluster),
            bookie: bookie.clone(),
            disk: parts.disk.clone(),
            clock: parts.clock.clone(),
            data_dir: config.data_dir.clone(),
            tasks: tasks.clone(),
            highest: Arc::default(),
        }
    }

    /// Waits until no bookie, including this one, reports a metadata rollback, and returns the counter from
    /// the `SEEN` file. Does not increment it: a store that has written nothing may still switch to other
    /// metadata.
    pub(super) async fn current(&self) -> Result<u64, NodeError> {
        let count = self.on_disk(read_counter).await?;
        let begun = Instant::now();
        let mut reminders = Reminders::default();
        let current = with_retries(async || {
            let who = match self.count(count, false).await? {
                Counted::Raced => return Ok(None),
                Counted::Behind => self.bookie.id().clone(),
                // Look for other bookies that report a rollback only after clearing this bookie's own report.
                // Otherwise two bookies could wait for each other forever.
                Counted::As(_) => match self.another_waits().await? {
                    None => return Ok(Some(())),
                    Some(other) => other,
                },
            };
            if reminders.due(begun.elapsed()) {
                self.log_rollback(&who);
            }
            // Poll slowly, because a metadata rollback lasts until an operator resolves it.
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(None)
        });
        current.await?;
        if reminders.has_logged() {
            tracing::info!(bookie = %self.bookie.id(), "metadata rollback resolved: the bookie resumes");
        }
        Ok(count)
    }

    /// Whether this bookie's disk was restored to an older state: the metadata shows that its `SEEN` file
    /// once held a higher counter than `count`.
    pub(super) async fn volume_rolled_back(&self, count: u64) -> Result<bool, NodeError> {
        let key = self.keys.seen(self.bookie.id());
        let (record, _) =
            with_retries(async || Ok(Some(rollback_detection::read(&*self.meta, &key).await?))).await?;
        let volume_rolled_back = record.is_ahead(self.bookie.incarnation(), count);
        if volume_rolled_back {
            tracing::error!(
                code = %Code::DATA_LOSS, file = %self.data_dir.join(FILE).display(),
                "the rollback counter file is outdated, missing or corrupt: the store counts as outdated and \
                 will be repaired from other bookies"
            );
        }
        Ok(volume_rolled_back)
    }

    fn log_rollback(&self, who: &BookieId) {
        tracing::error!(
            code = %Code::METADATA_OLDER, bookie = %self.bookie.id(), %who,
            "metadata rollback detected: a bookie has seen newer metadata, so nothing is served. Restore \
             newer metadata, or run `geminga admin accept-metadata` to see the consequences of continuing"
        );
    }

    async fn another_waits(&self) -> Result<Option<BookieId>, MetaError> {
        let waiting = rollback_detection::waiting(&*self.meta, &self.keys).await?;
        Ok(waiting.into_iter().map(|one| one.bookie).find(|who| who != self.bookie.id()))
    }

    /// Compares this bookie's rollback detection counter `count` with the metadata, and records there whether
    /// the bookie is waiting for newer metadata. Otherwise increments the counter there if `writes` is set.
    async fn count(&self, count: u64, writes: bool) -> Result<Counted, MetaError> {
        let key = self.keys.seen(self.bookie.id());
        // Read the store's highest ledger id before the metadata's next unallocated one, so that a ledger
        // created in between does not look like a rollback.
        let mine = ObservedMetadata { count, ledger: LedgerId(self.bookie.stats().highest_ledger) };
        let (record, unchanged) = rollback_detection::read(&*self.meta, &key).await?;
        let next = next_unleased(&*self.meta, &self.keys.ids()).await?;
        let behind =
            record.is_behind(next, rollback_detection::accepted(&*self.meta, &self.keys).await?, mine);
        // Store at least 1, because a count of 0 means that the bookie is not waiting for newer metadata.
        let waits = behind.then_some(ObservedMetadata { count: count.max(1), ..mine });
        let written = match behind {
            false if writes => record.counted(self.clock.wall_ms()),
            _ => RollbackRecord { waits, ..record },
        };
        if written != record && !rollback_detection::write(&*self.meta, &key, &written, unchanged).await? {
            return Ok(Counted::Raced);
        }
        Ok(match behind {
            true => Counted::Behind,
            false if writes => Counted::As(written.count),
            false => Counted::As(count),
        })
    }

    /// Starts the task that increments the rollback detection counter: after the store's first write,
    /// periodically while it writes, and at shutdown.
    pub(super) fn keep_counting(self, count: u64) -> Counting {
        let (sender, ended) = watch::channel(Ended::No);
        let end = self.tasks.token().child_token();
        let until = end.clone();
        self.tasks.clone().spawn("seen metadata", OnFailure::Log, async move {
            let mut progress = Progress { count, writes: 0, counted: None, scanned: Instant::now() };
            let how = tokio::select! {
                () = until.cancelled() => Ended::Stopped,
                () = self.follow(&mut progress) => Ended::Behind,
            };
            if how == Ended::Stopped && self.bookie.journal_writes() != progress.writes {
                let last = async {
                    if let Ok(Counted::As(count)) = self.count(progress.count, true).await {
                        self.keep(count).await;
                    }
                };
                let _in_time = tokio::time::timeout(FINAL_UPDATE_TIMEOUT, last).await;
            }
            sender.send_replace(how);
        });
        Counting { end, ended }
    }

    /// Keeps incrementing the rollback detection counter while the store writes. Returns only when it detects
    /// a metadata rollback.
    async fn follow(&self, progress: &mut Progress) {
        let mut rng = Rng::from_system();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let writes = self.bookie.journal_writes();
            let long_ago = |at: Instant| at.elapsed() >= COUNTER_INTERVAL;
            let counts = writes != progress.writes && progress.counted.is_none_or(long_ago);
            if !counts && !long_ago(progress.scanned) {
                continue;
            }
            let mut failures = 0;
            progress.count = loop {
                match self.count(progress.count, counts).await {
                    Ok(Counted::As(counted)) => break counted,
                    Ok(Counted::Behind) => return,
                    Ok(Counted::Raced) => {}
                    Err(error) => {
                        tracing::debug!(%error, "cannot check the metadata for a rollback; will retry")
                    }
                }
                failures += 1;
                tokio::time::sleep(BACKOFF.delay(failures, &mut rng)).await;
            };
            progress.scanned = Instant::now();
            if counts {
                progress.counted = Some(progress.scanned);
                if self.keep(progress.count).await {
                    progress.writes = writes;
                }
            }
        }
    }

    /// Writes the rollback detection counter to the `SEEN` file, then records in the metadata that the disk
    /// has it. Returns whether both succeeded.
    async fn keep(&self, count: u64) -> bool {
        let highest = self.highest.clone();
        let write = move |disk: &dyn Disk, dir: &Path, id: &BookieId| {
            let mut highest = highest.lock();
            *highest = count.max(*highest);
            write_counter(disk, dir, id, *highest)
        };
        let kept = async {
            self.on_disk(write).await?;
            let key = self.keys.seen(self.bookie.id());
            let (record, unchanged) = rollback_detection::read(&*self.meta, &key).await?;
            let told = RollbackRecord { kept: Some((self.bookie.incarnation(), count)), ..record };
            // If the counter in the metadata differs from the one just written to disk, the metadata was
            // rolled back in between. Write nothing; the next periodic check reports it.
            Ok(record.count == count
                && rollback_detection::write(&*self.meta, &key, &told, unchanged).await?)
        };
        kept.await.unwrap_or_else(|error: NodeError| {
            tracing::warn!(
                %error,
                bookie = %self.bookie.id(),
                "cannot persist the rollback detection counter; will retry"
            );
            false
        })
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path, &BookieId) -> io::Result<T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let disk = self.disk.clone();
        let dir = self.data_dir.clone();
        let id = self.bookie.id().clone();
        Ok(super::on_thread(&self.tasks, "bookie-seen", move || Ok(work(&*disk, &dir, &id)?)).await?)
    }
}

/// State of the task that increments the rollback detection counter.
struct Progress {
    count: u64,
    /// The store's number of journal writes when the rollback detection counter was last incremented.
    writes: u64,
    counted: Option<Instant>,
    scanned: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ended {
    No,
    Stopped,
    Behind,
}

/// Handle to the task that increments the rollback detection counter.
pub(super) struct Counting {
    end: CancellationToken,
    ended: watch::Receiver<Ended>,
}

impl Counting {
    /// Completes when a metadata rollback is detected.
    pub(super) async fn behind(&self) {
        if self.ended.clone().wait_for(|ended| *ended == Ended::Behind).await.is_err() {
            std::future::pending().await
        }
    }

    /// Stops the task that increments the rollback detection counter, and waits for it. The task tries one
    /// last increment if the store has written since the previous one.
    pub(super) async fn end(&self) {
        self.end.cancel();
        drop(self.ended.clone().wait_for(|ended| *ended != Ended::No).await);
    }
}

/// The result of comparing this bookie's rollback detection counter with the one in the metadata store.
enum Counted {
    /// No rollback was found. Holds the counter's current value.
    As(u64),
    /// The counter's metadata record was changed concurrently, so the comparison must be repeated.
    Raced,
    /// The metadata was rolled back: it is older than what this bookie has already seen.
    Behind,
}
