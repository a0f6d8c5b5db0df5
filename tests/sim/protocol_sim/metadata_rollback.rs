//! Metadata rollback. An operator restores an old backup by mistake and restarts everything, then restores
//! the newest copy and restarts again. No bookie may serve in between (check S13 in
//! `docs/internals/simulation.md`).

use crate::node::{Node, NodeEvent, data_dir};
use crate::plan::{MS, SECOND, Us};
use crate::world::{Ev, World};
use geminga_bookie::node::rollback_detection::{read_counter, write_counter};
use geminga_common::metadata::Record;

/// Snapshots of the metadata for simulating a rollback: an old backup, and the state that it replaced.
#[derive(Default)]
pub(crate) struct Copies {
    backup: Option<Vec<Record>>,
    /// The newest metadata, kept while the old backup is in use.
    newest: Option<Vec<Record>>,
}

impl World {
    pub(crate) fn metadata_are_older(&self) -> bool {
        self.copies.newest.is_some()
    }

    pub(crate) fn back_up(&mut self) {
        self.copies.backup = Some(self.meta.peek_all(""));
    }

    /// Restores the old metadata backup, but only if every bookie can detect the rollback: each must have
    /// advanced its counter in metadata since the backup. A bookie with a blank disk cannot detect it.
    pub(crate) fn put_backup_back(&mut self) {
        let Some(backup) = self.copies.backup.take() else { return };
        let noticed = |world: &Self| {
            let behind = |node: &Node| world.meta.is_behind(&backup, &node.id, node.counted);
            world.nodes.iter().all(|node| !node.damaged && behind(node))
        };
        if !noticed(self) {
            return;
        }
        self.inject("older metadata put back");
        self.copies.newest = Some(self.meta.peek_all(""));
        self.trace.note(self.now, "older", 0, 0, || "an older copy of the metadata is put back".into());
        self.start_over(backup);
        let delay = SECOND + self.rng.below(6 * SECOND);
        self.after(delay, Ev::Newest);
    }

    pub(crate) fn put_newest_back(&mut self) {
        let Some(newest) = self.copies.newest.take() else { return };
        self.trace.note(self.now, "newest", 0, 0, || "the newest metadata are put back".into());
        self.start_over(newest);
    }

    /// Stops all processes, drops all connections, loads `content` into a new metadata store, and restarts
    /// everything.
    fn start_over(&mut self, content: Vec<Record>) {
        self.forget_calls();
        self.meta.replace(content);
        self.looking = 0;
        for proc in 0..=self.plan.brokers {
            self.kill(proc);
            let delay = self.soon();
            self.after(delay, Ev::StartBroker(proc));
        }
        for node in 0..self.nodes.len() {
            self.stop_store(node);
            let delay = self.soon();
            let run = self.nodes[node].run;
            self.after(delay, Ev::Node(node, run, NodeEvent::Start));
        }
    }

    fn soon(&mut self) -> Us {
        100 * MS + self.rng.below(SECOND)
    }

    /// Whether a starting bookie finds no metadata rollback: its counter in metadata is at least the one on
    /// its disk.
    pub(crate) fn are_current(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let count = read_counter(&n.disk, &data_dir(), &n.id).unwrap_or(0);
        !self.meta.is_behind(&self.meta.peek_all(""), &n.id, count)
    }

    /// Advances the counter with which a bookie detects a metadata rollback, first in metadata and then on
    /// disk.
    pub(crate) fn count_metadata(&mut self, node: usize) {
        let n = &self.nodes[node];
        let count = self.meta.count(&n.id);
        // A failed write only leaves an older counter on disk.
        if write_counter(&n.disk, &data_dir(), &n.id, count).is_ok() {
            self.nodes[node].counted = count;
        }
    }
}
