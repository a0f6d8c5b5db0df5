//! Promotion: a store that lost data continues with its remaining entries under a new incarnation.
//!
//! Repair must first show that no ledger depends on the old incarnation: each of its fragments has enough
//! copies elsewhere, or a repair that counts this copy as lost. Promotion flushes all readable data to
//! segments and a valid manifest, removes the journals, and writes the new identity last. The store stays in
//! the data-loss state until then, so promotion can be repeated after a crash.

use super::open::{Purpose, open_for, write_identity};
use super::{OpenError, Store};
use crate::Config;
use crate::format::identity::Identity;
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::{Change, Manifest};
use crate::segments::{self, SegmentRow};
use crate::shard::{FlushPlan, Status};
use geminga_common::clock::Clock;
use geminga_common::disk::Disk;
use geminga_common::ids::{Incarnation, LedgerId};
use geminga_common::rng::Rng;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Gives a closed store that lost data a new incarnation. Afterwards it opens normally.
///
/// # Errors
/// [`OpenError::NotLost`] if nothing was lost, or any error from opening the store.
pub(crate) fn promote(
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<Incarnation, OpenError> {
    let mut rng = config.seed.map_or_else(Rng::from_system, |seed| Rng::seeded(seed ^ 2));
    let (stores, _) = open_for(Purpose::Serve, config, disk, clock)?;
    if stores.iter().all(|store| store.shard.lock().status == Status::Serving) {
        return Err(OpenError::NotLost);
    }
    for store in &stores {
        store.settle(Change::default())?;
    }
    Ok(rename(&stores, &mut rng)?)
}

/// Ends the data-loss state: writes a healthy identity with a new incarnation to every shard.
pub(super) fn rename(stores: &[Store], rng: &mut Rng) -> io::Result<Incarnation> {
    let old = stores.iter().map(|store| store.incarnation).max().unwrap_or(Incarnation(0));
    let mut incarnation = old;
    let kept = active(InjectedBug::IncarnationKept);
    let had = |incarnation: Incarnation| {
        incarnation == old || stores.iter().any(|s| s.accepted.iter().any(|l| l.incarnation == incarnation))
    };
    while had(incarnation) && !kept {
        incarnation = Incarnation(rng.next_u64() >> 1 | 1);
    }
    let boot = stores.iter().map(Store::boot).max().unwrap_or(1);
    for store in stores {
        let id = store.id;
        let shard = store.place.shard;
        let identity = Identity { store: id, incarnation, boot, data_loss: false, journaled: false, shard };
        write_identity(&*store.disk, &store.place, &identity)?;
    }
    Ok(incarnation)
}

impl Store {
    /// Persists the data-loss flag for a shard that opened as healthy.
    pub(crate) fn remember_data_loss(&self) -> io::Result<()> {
        let store = self.id;
        let incarnation = self.incarnation;
        let boot = self.boot;
        let shard = self.place.shard;
        let identity = Identity { store, incarnation, boot, data_loss: true, journaled: true, shard };
        write_identity(&*self.disk, &self.place, &identity)
    }

    /// Builds a manifest from the segments, under a temporary name. A partial manifest would be trusted after
    /// a crash, and entries of segments without ledger rows would read as absent.
    fn make_manifest(&self, path: &Path) -> io::Result<Manifest> {
        let new = path.with_extension("new");
        match self.disk.remove(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let made = Manifest::open(&*self.disk, &new);
        let (manifest, _) = made.map_err(|_| io::Error::other("cannot create a new manifest"))?;
        let (put, plan) = {
            let shard = self.shard.lock();
            let put: Vec<SegmentRow> = shard.segments.all.iter().map(|s| s.row()).collect();
            let rows = shard.ledgers.iter().map(|(id, ledger)| (*id, ledger.row.clone(), None));
            let mut ledgers: Vec<_> = rows.collect();
            ledgers.sort_by_key(|(id, ..)| *id);
            // `mark: 1` makes replay start at the beginning of the journal, until a later flush is committed.
            let dead_below = shard.dead_below;
            (put, FlushPlan { mark: 1, dead_below, ledgers, ..FlushPlan::default() })
        };
        let ids = self.segment_ids.at_rest();
        manifest.commit(&plan, &put, ids, self.boot)?;
        let bulk_files: Vec<u64> = self.shard.lock().bulk.ended.iter().map(|file| file.id).collect();
        if !bulk_files.is_empty() {
            manifest.change(&Change { bulk_files, ..Change::default() })?;
        }
        self.disk.rename(&new, path)?;
        self.disk.sync_dir(&self.place.data_dir)?;
        Ok(manifest)
    }

    /// Flushes all readable data, commits `besides` to the manifest, and removes the journal files.
    pub(super) fn settle(&self, besides: Change) -> io::Result<()> {
        let dir = &self.place.data_dir;
        // Allocate segment ids above every existing file. Files from an interrupted attempt, or files that a
        // rolled-back manifest does not list, must not have their ids reused.
        let taken = self.disk.list(&self.segment_dir)?.iter().filter_map(|name| segments::id_of(name)).max();
        self.segment_ids.skip_to(taken.map_or(1, |id| id + 1));
        let rebuilt = self.manifest.lock().is_none();
        if rebuilt {
            let path = dir.join("manifest.redb");
            match self.disk.rename(&path, &dir.join("manifest.damaged")) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.disk.sync_dir(dir)?,
            }
            *self.manifest.lock() = Some(self.make_manifest(&path)?);
        }
        let plan = {
            let mut shard = self.shard.lock();
            let now = self.clock.mono();
            let all: Vec<LedgerId> = shard.ledgers.keys().copied().collect();
            all.into_iter().for_each(|id| shard.touch(id, now));
            let mark = self.resume_at.max(shard.resume_at());
            let mut plan = shard.plan(mark);
            plan.durable = mark - 1;
            plan
        };
        self.flush(&plan, crate::segments::FULL_SPEED)?;
        // Invalidate the manifest's list of journal files, so that their removal does not look like a loss.
        // `files_of` is the boot count for which the list is valid, and no start has boot count 0.
        self.change(&Change { files_of: Some(0), ..besides })?;
        for name in self.disk.list(&self.place.journal_dir)? {
            if name.ends_with(".jnl") {
                self.disk.remove(&self.place.journal_dir.join(name))?;
            }
        }
        self.disk.sync_dir(&self.place.journal_dir)
    }
}
