//! Accepting permanent data loss. On an operator's command, a store that holds the only copy continues with
//! its remaining data.
//!
//! | State | On disk | Behaviour |
//! |---|---|---|
//! | healthy | identity without the data-loss flag | serves; proves absence |
//! | lost | a file is missing, or the flag is set | does not open, or is read-only |
//! | corrupt | a checksum mismatch | serves the rest; corrupt ranges read as `Unknown` |
//! | accepting | the flag is set; `LOSSES` may list the incarnation | as lost |
//! | accepted | a new incarnation; `LOSSES` lists the former ones | serves; proves absence of new data |
//!
//! Only [`accept`] moves a store from lost or corrupt through accepting to accepted. After a crash, running
//! it again resumes. Each step is durable before the next:
//! - Set the data-loss flag in every identity.
//! - Record the incarnation, the files and the affected ledgers in `LOSSES`.
//! - Flush readable data to segments, drop lost segments from the manifest, and remove the journals.
//! - Rewrite the intact entries of corrupt blocks and drop those blocks from the index (`corruption`).
//! - Write the new identity.
//!
//! Invariants:
//! - An incarnation that lost data never proves absence or accepts writes. Callers that use a former
//!   incarnation get the remaining entries, and `Lost` for missing entries of affected ledgers.
//! - A new incarnation differs from all those in `LOSSES`.
//! - The only files removed are journals whose content is already in segments. Remains of lost segments stay
//!   on disk. Corrupt blocks stay until all ledgers of their segment are deleted.
//! - Valid data is unchanged, and only blocks that were reported as corrupt are dropped.
//! - `LOSSES` keeps every accepted loss, and the manifest records how many it must hold.
//! - A store with replicas must be repaired instead. This module cannot check that; the caller must.

use super::corruption::{Corruption, Progress};
use super::files::{read_file, replace_file};
use super::new_incarnation::rename;
use super::open::{Purpose, ShardPaths, open_for};
use super::{Lost, OpenError, Store};
use crate::Config;
use crate::format::accepted_losses::{self, AcceptedLoss};
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::Change;
use crate::shard::cache::{join, without};
use geminga_bookie_client::rpc::{IdRange, LedgerStat, Presence};
use geminga_common::clock::Clock;
use geminga_common::disk::Disk;
use geminga_common::ids::{EntryId, Incarnation, LedgerId};
use geminga_common::rng::Rng;
use std::io;
use std::sync::Arc;

/// The result of an operator's command to accept a store's data loss and continue with the remaining data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Accepted {
    /// The store's new incarnation.
    pub incarnation: Incarnation,
    /// The missing or corrupt files whose loss was accepted.
    pub lost: Vec<Lost>,
}

/// The losses that were shown to the operator and are to be accepted.
#[derive(Clone, Default)]
pub struct LossFindings {
    damage: Vec<Corruption>,
    lacking: Vec<Lost>,
}

/// A read-only view of what a store has lost and what remains.
pub struct LossView {
    /// Missing files and corrupt data. A journal tail that the disk lost after syncing it is not listed,
    /// because the store cannot detect that.
    pub lost: Vec<Lost>,
    damage: Vec<Corruption>,
    stores: Vec<Store>,
}

impl std::fmt::Debug for LossView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("lost", &self.lost).finish_non_exhaustive()
    }
}

impl LossView {
    fn of(&self, ledger: LedgerId) -> &Store {
        &self.stores[self.stores[0].shard_of(ledger)]
    }

    /// The store's current incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.stores.first().map(|store| store.incarnation)
    }

    /// Converts this scan result into the list of losses that [`accept`] records. `lacking` adds losses that
    /// only the cluster metadata reveals.
    #[must_use]
    pub fn into_findings(self, lacking: Vec<Lost>) -> LossFindings {
        LossFindings { damage: self.damage, lacking }
    }

    /// The ranges of a ledger's intact entries within corrupt blocks and segments.
    fn intact(&self, ledger: LedgerId) -> Vec<IdRange> {
        let all = self.damage.iter().flat_map(|damage| &damage.kept);
        join(all.filter(|(owner, _)| *owner == ledger).map(|(_, ids)| *ids).collect())
    }

    /// Returns which of these entries remain; all others are lost. Blocks on the disk.
    #[must_use]
    pub fn presence(&self, ledger: LedgerId, ids: IdRange) -> Presence {
        let Ok(found) = self.of(ledger).presence(ledger, ids) else { return Presence::default() };
        let intact = self.intact(ledger);
        let within = without(&[ids], &without(&[ids], &intact));
        Presence { present: join(found.present.into_iter().chain(within).collect()), ..found }
    }

    /// The highest entry of a ledger that is known to have been stored and is lost to corruption.
    #[must_use]
    pub fn last_lost(&self, ledger: LedgerId) -> Option<EntryId> {
        let all = self.damage.iter().flat_map(|damage| &damage.gone);
        all.filter(|(owner, _)| *owner == ledger).map(|(_, ids)| ids.last).max()
    }

    /// The remaining entries and state of a ledger, including its stored LAC. `None` if it is deleted.
    #[must_use]
    pub fn stat(&self, ledger: LedgerId) -> Option<LedgerStat> {
        let stat = self.of(ledger).stat(ledger).ok()?;
        let end = stat.sealed.map_or(u64::MAX, |last| last.map_or(0, |last| last.0 + 1));
        let intact = self.intact(ledger).into_iter().filter(|ids| ids.first.0 < end);
        let intact = intact.map(|ids| IdRange { last: EntryId(ids.last.0.min(end - 1)), ..ids });
        Some(LedgerStat { present: join(stat.present.iter().copied().chain(intact).collect()), ..stat })
    }
}

/// Scans a store for losses, reading every segment.
///
/// # Errors
/// [`OpenError::Lost`] if a whole directory is missing, or any error from opening the store.
pub(crate) fn view(
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    progress: Progress<'_>,
) -> Result<LossView, OpenError> {
    let (stores, mut lost) = open_for(Purpose::View, config, disk, clock)?;
    let all = stores.iter().map(Store::readable_bytes).sum();
    let mut done = 0;
    let mut damage = Vec::new();
    for (shard, store) in stores.iter().enumerate() {
        damage.extend(store.find_damage(shard, &mut |bytes| {
            done += bytes;
            progress(done, all);
        }));
    }
    merge_findings(&mut lost, &damage);
    Ok(LossView { lost, damage, stores })
}

/// Adds the corrupt blocks and footers in `damage` to the list of losses `lost`. They replace a less detailed
/// item that says only that their file is truncated.
fn merge_findings(lost: &mut Vec<Lost>, damage: &[Corruption]) {
    lost.retain(|lost| damage.iter().all(|damage| damage.lost.path != lost.path));
    lost.extend(damage.iter().map(|damage| damage.lost.clone()));
}

/// Reads the data losses that an operator has accepted. The store keeps several copies of its `LOSSES` file;
/// the one with the most losses is used.
pub(crate) fn read(disk: &dyn Disk, shard_paths: &[ShardPaths], store: u64) -> io::Result<Vec<AcceptedLoss>> {
    let mut best = Vec::new();
    for place in shard_paths {
        for dir in [&place.data_dir, &place.journal_dir] {
            let found = read_file(disk, &dir.join("LOSSES"))?;
            let told = found.and_then(|bytes| accepted_losses::decode(&bytes, store)).unwrap_or_default();
            if told.len() > best.len() {
                best = told;
            }
        }
    }
    Ok(best)
}

/// Accepts the losses of a closed store; see [`crate::accept_loss`].
///
/// # Errors
/// [`OpenError::NotLost`] if nothing was lost, or any error from opening the store.
pub(crate) fn accept(
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    known: &[Incarnation],
    seen: Option<LossFindings>,
) -> Result<Accepted, OpenError> {
    let mut rng = config.seed.map_or_else(Rng::from_system, |seed| Rng::seeded(seed ^ 3));
    let LossFindings { damage, lacking } = match seen {
        Some(seen) => seen,
        None => match view(config.clone(), disk.clone(), clock.clone(), &mut |_, _| {}) {
            Ok(view) => view.into_findings(Vec::new()),
            Err(OpenError::Lost(_)) => LossFindings::default(),
            Err(error) => return Err(error),
        },
    };
    let purpose = Purpose::Accept { seen: !(damage.is_empty() && lacking.is_empty()) };
    let (stores, mut lost) = open_for(purpose, config, disk, clock)?;
    merge_findings(&mut lost, &damage);
    lost.extend(lacking);
    let all = record(&stores, &lost, known);
    for store in &stores {
        store.write_losses(&all)?;
    }
    for (shard, store) in stores.iter().enumerate() {
        let here: Vec<&Corruption> = damage.iter().filter(|damage| damage.shard == shard).collect();
        let mut lost = store.file_problem();
        // Keep corrupt segments in the manifest until their intact entries are salvaged.
        lost.retain(|id| here.iter().all(|damage| damage.segment != *id));
        store.settle(Change { lost, losses: Some(all.len() as u64), ..Change::default() })?;
        store.drop_corrupt(&here)?;
    }
    let incarnation = rename(&stores, &mut rng)?;
    Ok(Accepted { incarnation, lost })
}

/// Returns the store's list of accepted data losses, extended by `lost`. If an interrupted attempt already
/// recorded losses for this incarnation, they are kept, because a new scan may no longer find them.
fn record(stores: &[Store], lost: &[Lost], known: &[Incarnation]) -> Vec<AcceptedLoss> {
    let Some(first) = stores.first() else { return Vec::new() };
    let mut all = first.accepted.to_vec();
    let at_ms = first.clock.wall_ms();
    for incarnation in known.iter().copied().chain([first.incarnation]) {
        if !all.iter().any(|loss| loss.incarnation == incarnation) {
            all.push(AcceptedLoss { incarnation, at_ms, ledgers: Vec::new(), lines: Vec::new() });
        }
    }
    if let Some(last) = all.last_mut() {
        last.add(
            lost.iter().flat_map(|lost| lost.ledgers.iter().copied()),
            lost.iter().map(Lost::line).collect(),
        );
    }
    all
}

impl Store {
    fn write_losses(&self, all: &[AcceptedLoss]) -> io::Result<()> {
        if active(InjectedBug::LossForgotten) {
            return Ok(());
        }
        let bytes = accepted_losses::encode(self.id, all);
        replace_file(&*self.disk, &self.place.data_dir, "LOSSES", &bytes)?;
        replace_file(&*self.disk, &self.place.journal_dir, "LOSSES", &bytes)
    }

    /// Ids of segments whose file is missing, cannot be opened or has the wrong length.
    fn file_problem(&self) -> Vec<u64> {
        let shard = self.shard.lock();
        shard.segments.all.iter().filter(|s| s.file_problem().is_some()).map(|s| s.row.id).collect()
    }
}
