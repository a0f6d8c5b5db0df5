//! Records the commits that topics get while a backup takes its snapshot. The backup undoes those that it may not have
//! in full. `docs/internals/backup.md` explains why.

use geminga_common::ids::{OwnerEpoch, Position, TopicId, TransactionId};
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The owner of an enrolment that a topic aborts when it loads. No role has this name.
pub const UNDONE: &str = "\0";

/// A commit during a backup.
#[derive(Clone, Copy)]
pub struct Commit {
    /// The topic.
    pub topic: TopicId,
    /// The transaction.
    pub id: TransactionId,
    /// The position from which it has written.
    pub writes_from: Option<Position>,
}

struct Recording {
    backup: u64,
    bundle: Bundle,
    epoch: OwnerEpoch,
    commits: Vec<Commit>,
}

/// The recordings of a broker.
#[derive(Default)]
pub struct RecordedCommits(Mutex<HashMap<NamespaceName, Vec<Recording>>>);

impl RecordedCommits {
    /// Starts a recording. It replaces an earlier one of the same backup, and those of backups that have ended.
    pub fn start(&self, backup: u64, bundle: &Bundle, epoch: OwnerEpoch, is_live: impl Fn(u64) -> bool) {
        let mut all = self.0.lock();
        let recordings = all.entry(bundle.namespace.clone()).or_default();
        recordings.retain(|it| is_live(it.backup) && (it.backup, &it.bundle) != (backup, bundle));
        recordings.push(Recording { backup, bundle: bundle.clone(), epoch, commits: Vec::new() });
    }

    /// Records a commit for the backups that are still running.
    pub fn add(&self, topic: &TopicName, commit: Commit, is_live: impl Fn(u64) -> bool) {
        let mut all = self.0.lock();
        let Some(recordings) = all.get_mut(topic.namespace()) else { return };
        recordings.retain(|it| is_live(it.backup));
        recordings.iter_mut().filter(|it| it.bundle.contains(topic)).for_each(|it| it.commits.push(commit));
        if recordings.is_empty() {
            all.remove(topic.namespace());
        }
    }

    /// The commits so far. `None` if the bundle has had another owner since the start.
    pub fn get(&self, backup: u64, bundle: &Bundle, epoch: OwnerEpoch) -> Option<Vec<Commit>> {
        let is_same = |it: &&Recording| (it.backup, &it.bundle, it.epoch) == (backup, bundle, epoch);
        Some(self.0.lock().get(&bundle.namespace)?.iter().find(is_same)?.commits.clone())
    }

    /// Ends a backup's recording for a bundle.
    pub fn stop(&self, backup: u64, bundle: &Bundle) {
        let mut all = self.0.lock();
        let Some(recordings) = all.get_mut(&bundle.namespace) else { return };
        recordings.retain(|it| (it.backup, &it.bundle) != (backup, bundle));
        if recordings.is_empty() {
            all.remove(&bundle.namespace);
        }
    }
}
