//! Drops the segments of deleted ledgers, rewrites those that are mostly dead, and merges those with short runs.

use crate::change::{self, Change};
use crate::config::Config;
use crate::deps::Deps;
use crate::error::WalError;
use crate::format::Piece;
use crate::manifest::{Manifest, Run, Segment};
use crate::metadata;
use crate::objects::Objects;
use crate::record::{Garbage, Name, Numbers, State, WalId, WalRecord};
use crate::recovery::recover;
use futures::future::try_join_all;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{Op, Record};
use std::collections::BTreeSet;
use std::sync::Arc;

const MERGED_SEGMENTS: usize = 8;
/// Bounds the size of a garbage record.
const DROPPED_MAX: usize = 4096;

/// Segments of one generation whose ledgers overlap, so that their runs can be joined.
pub(crate) fn mergeable(manifest: &Manifest) -> Option<Vec<&Segment>> {
    let ledgers = |it: &Segment| (it.runs.first().map(|it| it.ledger), it.runs.last().map(|it| it.ledger));
    let short: Vec<_> = manifest.segments.iter().filter(|it| it.generation > 0).collect();
    short.iter().find_map(|one| {
        let (low, high) = ledgers(one);
        let fits =
            |it: &&Segment| it.generation == one.generation && ledgers(it).0 <= high && low <= ledgers(it).1;
        let group: Vec<_> = short.iter().copied().filter(fits).take(MERGED_SEGMENTS).collect();
        (group.len() == MERGED_SEGMENTS).then_some(group)
    })
}

/// What one collection does.
pub(crate) struct Plan<'a> {
    manifest: &'a Manifest,
    live: BTreeSet<u64>,
    /// Their live runs go to new segments.
    removed: Vec<&'a Segment>,
    generation: u32,
}

impl<'a> Plan<'a> {
    /// `None` if there is nothing to do. `live` must have been read after the manifest.
    pub(crate) fn new(config: &Config, manifest: &'a Manifest, live: BTreeSet<u64>) -> Option<Self> {
        let live_bytes = |it: &Segment| -> u64 {
            it.runs.iter().filter(|run| live.contains(&run.ledger)).map(|run| u64::from(run.length)).sum()
        };
        let mut allowed = config.flush_bytes as u64;
        let mut fits = |bytes: u64| {
            let fits = bytes == 0 || allowed > 0;
            allowed = allowed.saturating_sub(bytes);
            fits
        };
        let is_sparse =
            |it: &&Segment| Some(live_bytes(it)).is_some_and(|bytes| bytes * 4 < it.bytes() && fits(bytes));
        let sparse: Vec<_> = manifest.segments.iter().filter(is_sparse).take(DROPPED_MAX).collect();
        let (generation, removed) = if sparse.is_empty() {
            mergeable(manifest).map(|group| (group[0].generation + 1, group))?
        } else {
            (1, sparse)
        };
        Some(Self { manifest, live, removed, generation })
    }

    /// Reads the live runs.
    pub(crate) async fn prepare(
        &self,
        at: Objects<'_>,
        state: State,
        first: Name,
    ) -> Result<Change, WalError> {
        let mut pieces = Vec::new();
        for some in self.removed.chunks(MERGED_SEGMENTS) {
            pieces.extend(
                try_join_all(some.iter().map(|it| self.live_pieces(at, it))).await?.into_iter().flatten(),
            );
        }
        let removed: BTreeSet<_> = self.removed.iter().map(|it| it.name).collect();
        let segments =
            self.manifest.segments.iter().filter(|it| !removed.contains(&it.name)).cloned().collect();
        let uploads = removed.into_iter().map(|it| Numbers::starting_at(it, 1)).collect();
        let manifest = Manifest { floor: self.manifest.floor, segments };
        let garbage = Garbage { uploads, ..Garbage::default() };
        Ok(Change { state, first, manifest, pieces, generation: self.generation, garbage })
    }

    async fn live_pieces(&self, at: Objects<'_>, segment: &Segment) -> Result<Vec<Piece>, WalError> {
        let live: Vec<_> = segment.runs.iter().filter(|it| self.live.contains(&it.ledger)).collect();
        let (Some(first), Some(last)) = (live.first(), live.last()) else { return Ok(Vec::new()) };
        let start = first.range().start;
        let bytes = at.read(&at.key(segment.name), start..last.range().end).await?;
        // A copy, so that the dead runs leave memory.
        let piece = |run: &&Run| {
            let stored = &bytes[(run.range().start - start) as usize..][..run.length as usize];
            Piece {
                ledger: LedgerId(run.ledger),
                first: run.first,
                count: run.count,
                bytes: stored.to_vec().into(),
            }
        };
        let pieces: Vec<_> = live.iter().map(piece).collect();
        let is_intact = pieces.iter().all(|it| crate::format::entries(it).is_some());
        is_intact.then_some(pieces).ok_or_else(|| WalError::Corrupt(at.key(segment.name)))
    }
}

/// Does one step of garbage collection on a sealed log, and deletes the log after its last ledger. Returns whether
/// there was anything to do. The writer of an open log collects it itself.
///
/// # Errors
/// The log does not exist, or an object is missing or corrupt.
pub(crate) async fn collect(deps: &Deps, wal: WalId) -> Result<bool, WalError> {
    let at = Objects { deps, wal };
    let record = metadata::load(at).await?;
    if record.state() != State::Sealed {
        return Ok(false);
    }
    let (record, manifest) = metadata::with_manifest(at, record).await?;
    let live = metadata::references(at).await;
    if live.is_empty() && manifest.segments.is_empty() {
        return delete(at, &record).await;
    }
    let Some(plan) = Plan::new(&deps.config, &manifest, live) else { return Ok(false) };
    let Some(first) = change::register(at, &record).await? else { return Ok(true) };
    let change = match plan.prepare(at, State::Sealed, first).await {
        Ok(change) => change,
        Err(error) => {
            let leave =
                |it: &mut WalRecord| (!change::retire(it, |name| *name == first).is_empty()).then(Vec::new);
            let is_overtaken = metadata::update(at, leave).await?.version != record.version;
            return if is_overtaken { Ok(true) } else { Err(error) };
        }
    };
    let outcome = change::apply(at, change).await;
    if !outcome.is_current {
        change::abandon(at, outcome.names, None).await?;
    }
    Ok(true)
}

/// Finishes the recovery and the garbage collection that a `waldue` key asks for, and deletes the key. It leaves an
/// open log to its writer.
pub(crate) async fn attend(deps: &Arc<Deps>, wal: WalId, due: &Record) -> Result<(), WalError> {
    let work = async {
        match metadata::load(Objects { deps, wal }).await?.state() {
            State::Open => return Ok(false),
            State::Recovering => drop(recover(deps, wal).await?),
            State::Sealed => {}
        }
        while collect(deps, wal).await? {}
        Ok(true)
    };
    match work.await {
        Ok(true) | Err(WalError::NoRecord) => Ok(metadata::clear_due(&*deps.meta, due).await?),
        other => other.map(drop),
    }
}

/// Waits for the sweep first, so that no delayed transaction can create the record again.
async fn delete(at: Objects<'_>, base: &WalRecord) -> Result<bool, WalError> {
    if metadata::has_garbage(at).await {
        return Ok(false);
    }
    let delete = |record: &mut WalRecord| {
        (record.version == base.version).then(|| {
            let uploads = change::retire(record, |_| true);
            let garbage = Garbage { manifest: Some(record.manifest), uploads, ..Garbage::default() };
            vec![Op::delete(at.deps.keys.wal(at.wal.0)), metadata::schedule(at, record.version + 1, garbage)]
        })
    };
    match metadata::update(at, delete).await {
        Ok(_) | Err(WalError::NoRecord) => Ok(true),
        Err(error) => Err(error),
    }
}
