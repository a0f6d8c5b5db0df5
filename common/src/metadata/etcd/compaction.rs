//! Compacts etcd's history, which otherwise grows until etcd reaches its quota.
//!
//! etcd does not record when a revision was written, so every broker samples the newest revision
//! periodically. The repair leader (the broker that runs repair) compacts to the newest sample that is older
//! than the history to keep. A broker that takes over that role has samples of its own.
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

/// Samples etcd's revision on one broker, and compacts the history that is old enough.
#[derive(Debug)]
pub struct Compactor {
    mode: Mode,
    history: Duration,
    /// Pairs of a time and a revision that already existed at that time, oldest first.
    samples: VecDeque<(Mono, Revision)>,
}

impl Compactor {
    /// Creates a compactor that keeps at least the last `history` of etcd's revisions.
    #[must_use]
    pub fn new(mode: Mode, history: Duration) -> Self {
        Self { mode, history, samples: VecDeque::new() }
    }

    /// How often to call `step`: a twelfth of the history to keep, so five minutes for one hour.
    #[must_use]
    pub fn interval(&self) -> Duration {
        self.history / 12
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
                let (mut kv, from) = (client.kv_client(), from.clone());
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
    /// revisions that are older than the history to keep. Returns the revision compacted to, if any.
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
        let newest = store.revision().await?;
        let Some(due) = self.sample(now(), newest).filter(|_| leader) else { return Ok(None) };
        self.check(store).await?;
        match store.compact_to(due).await {
            Ok(()) => Ok(Some(due)),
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
        self.samples.push_back((now, newest));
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
