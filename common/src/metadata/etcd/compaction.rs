//! Compacts etcd's history, which otherwise grows until etcd reaches its quota.
//!
//! etcd does not record when a revision was written, so every broker samples the newest revision
//! periodically. The repair leader (the broker that runs repair) compacts to the newest sample that is older
//! than the history to keep. A broker that takes over that role has samples of its own.
//!
//! History is also limited by size. Any broker compacts to its previous sample once etcd has grown by that
//! limit, or once the broker has itself written as much. Its own writes make it sample sooner.
//!
//! Compaction applies to the whole keyspace, and other applications may need their history.

use super::super::keys::ALL_CLUSTERS;
use super::super::{MetaError, Revision};
use super::failure::Failure;
use super::{EtcdStore, end_of};
use crate::clock::Mono;
use etcd_client::{Client, GetOptions};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

/// The default limit of the history's size.
pub const HISTORY_BYTES: u64 = 32 << 20;
/// The longest pause between two measurements of etcd's size.
const MEASURE_INTERVAL: Duration = Duration::from_secs(15);
/// The shortest pause between two steps. Watches and listings have at least this long to read a revision.
const PAUSE_MIN: Duration = Duration::from_millis(80);

/// When to compact.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Only while etcd verifiably holds no keys outside `/geminga/`.
    #[default]
    Auto,
    /// Always, even if etcd holds the keys of other applications.
    On,
    /// Never: the operator has set up compaction.
    Off,
}

/// Why etcd is not compacted although the mode is not [`Mode::Off`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    /// Another application uses this etcd.
    #[error("etcd holds keys outside {ALL_CLUSTERS}, whose history another application may need")]
    ForeignKeys,
    /// The etcd user lacks the permission to check whether another application uses this etcd.
    #[error("the etcd user lacks the permission to check for keys outside {ALL_CLUSTERS}")]
    Unverifiable,
    /// Recent versions of etcd let only the root role compact.
    #[error("the etcd user lacks the permission to compact")]
    NotPermitted,
    /// An etcd call failed. The next `Compactor::step` tries again.
    #[error(transparent)]
    Unavailable(#[from] MetaError),
}

/// Samples etcd's revision on one broker, and compacts the history that is too old or too large.
#[derive(Debug)]
pub struct Compactor {
    mode: Mode,
    history: Duration,
    /// Pairs of a time and a revision that already existed at that time, oldest first.
    samples: VecDeque<(Mono, Revision)>,
    history_bytes: u64,
    /// `history_bytes`, or less if etcd's quota is small.
    growth_max: u64,
    /// etcd's revision at the previous step, and the bytes that this process had written by then.
    previous: Option<(Revision, u64)>,
    /// The bytes that this process had written at the revision of its last compaction by size.
    written_before: u64,
    /// etcd's smallest size since that compaction. It starts at 0, because the history is unknown then.
    smallest: u64,
}

impl Compactor {
    /// Creates a compactor that keeps the last `history` of etcd's revisions, up to [`HISTORY_BYTES`].
    #[must_use]
    pub fn new(mode: Mode, history: Duration) -> Self {
        Self {
            mode,
            history,
            samples: VecDeque::new(),
            history_bytes: HISTORY_BYTES,
            growth_max: HISTORY_BYTES,
            previous: None,
            written_before: 0,
            smallest: 0,
        }
    }

    /// Sets the size at which the history is compacted, whatever its age.
    #[must_use]
    pub fn with_history_bytes(self, history_bytes: u64) -> Self {
        Self { history_bytes, growth_max: history_bytes, ..self }
    }

    /// Waits until the next [`Self::step`] is due.
    pub async fn pause(&self, store: &EtcdStore) {
        let mut written = store.pacer.written.subscribe();
        let enough = *written.borrow() + self.growth_max / 4;
        tokio::time::sleep(PAUSE_MIN).await;
        let longest = (self.history / 12).min(MEASURE_INTERVAL).saturating_sub(PAUSE_MIN);
        let _timed_out = tokio::time::timeout(longest, written.wait_for(|now| *now >= enough)).await.is_err();
    }

    /// Checks that etcd may be compacted: in `Auto` mode it must hold no keys of other applications.
    ///
    /// # Errors
    /// The reason why it does not.
    pub async fn check(&self, store: &EtcdStore) -> Result<(), Obstacle> {
        if self.mode != Mode::Auto {
            return Ok(());
        }
        // A range end of one zero byte means "to the last key".
        for (from, to) in [(vec![0], ALL_CLUSTERS.as_bytes().to_vec()), (end_of(ALL_CLUSTERS), vec![0])] {
            let call = |client: &Client| {
                let options = GetOptions::new().with_range(to.clone()).with_keys_only().with_limit(1);
                let mut kv = client.kv_client();
                let from = from.clone();
                async move { kv.get(from, Some(options)).await }
            };
            match store.calls.idempotent(call).await {
                Ok(found) if found.kvs().is_empty() => {}
                Ok(_) => return Err(Obstacle::ForeignKeys),
                Err(Failure::Denied(_)) => return Err(Obstacle::Unverifiable),
                Err(failure) => return Err(failure.of_read().into()),
            }
        }
        Ok(())
    }

    /// Notes etcd's current revision. If `leader` is set (this broker runs repair), also compacts the
    /// revisions that are older than the history to keep. Any broker compacts a history that is too large.
    /// Returns the revision compacted to, if any.
    ///
    /// # Errors
    /// The reason why a compaction that was due did not happen.
    pub async fn step(
        &mut self,
        store: &EtcdStore,
        now: impl Fn() -> Mono,
        leader: bool,
    ) -> Result<Option<Revision>, Obstacle> {
        if self.mode == Mode::Off {
            return Ok(None);
        }
        let written = *store.pacer.written.borrow();
        let newest = store.revision().await?;
        let previous = self.previous.replace((newest, written)).filter(|(revision, _)| *revision <= newest);
        let by_age = self.sample(now(), newest).filter(|_| leader);
        // Without a measurement, this process's own writes still count.
        let size = store.pacer.size().await.ok().flatten();
        if let Some(size) = size {
            self.smallest = self.smallest.min(size.used);
            self.growth_max = self.history_bytes.min(size.quota / 16);
        }
        let used = size.map_or(self.smallest, |size| size.used);
        let growth = (used - self.smallest).max(written - self.written_before);
        let by_size = previous.filter(|_| growth >= self.growth_max);
        let Some(due) = by_age.max(by_size.map(|(revision, _)| revision)) else { return Ok(None) };
        self.check(store).await?;
        match store.compact_to(due).await {
            Ok(()) => {
                if let Some((_, written)) = by_size {
                    self.written_before = written;
                    self.smallest = used;
                    store.pacer.compacted(written);
                }
                Ok(Some(due))
            }
            Err(Failure::Denied(_)) => Err(Obstacle::NotPermitted),
            Err(failure) => Err(failure.of_read().into()),
        }
    }

    /// Notes that etcd was at revision `newest` at time `now`. Removes the noted revisions that are older
    /// than the history to keep, and returns the newest of them.
    fn sample(&mut self, now: Mono, newest: Revision) -> Option<Revision> {
        if self.samples.back().is_some_and(|(_, last)| *last > newest) {
            // etcd was restored from a snapshot and will reuse revision numbers.
            self.samples.clear();
        }
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= self.history / 12) {
            self.samples.push_back((now, newest));
        }
        let mut due = None;
        while self.samples.front().is_some_and(|(at, _)| now.saturating_sub(*at) >= self.history) {
            due = self.samples.pop_front().map(|(_, revision)| revision);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_due_once_it_is_older_than_the_history() {
        let mut compactor = Compactor::new(Mode::Auto, Duration::from_secs(3600));
        let mut at = |minutes: u64, revision| {
            compactor.sample(Duration::from_secs(minutes * 60), Revision(revision)).map(|due| due.0)
        };
        assert_eq!([at(0, 10), at(5, 20), at(10, 30), at(59, 40)], [None; 4]);
        assert_eq!([at(60, 50), at(61, 50), at(75, 60)], [Some(10), None, Some(30)]);
        assert_eq!([at(80, 5), at(139, 70), at(140, 80)], [None, None, Some(5)], "after a restore");
    }
}
