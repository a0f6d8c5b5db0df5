//! Replaces the manifest of a write-ahead log: uploads segments and a manifest, and commits them to the record.
//!
//! An uploader may commit only while its next name is in the record. Every commit removes all other uploaders, so a
//! registered uploader knows that the manifest has not changed since it registered.

use crate::config::Config;
use crate::error::WalError;
use crate::format::Piece;
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::Manifest;
use crate::metadata;
use crate::objects::Objects;
use crate::record::{CHANGE_OBJECTS_MAX, Garbage, Name, Numbers, State, WalRecord};
use crate::segments;
use futures::{StreamExt as _, stream};
use geminga_common::metadata::Txn;

const PARALLEL_PUTS: usize = 8;
/// The same for a writer, whose log objects must not wait behind its segments.
const PARALLEL_PUTS_WHILE_OPEN: usize = 4;

pub(crate) struct Change {
    /// The state in which the uploader may commit. A recovery's commit ends `Recovering`.
    pub(crate) state: State,
    /// The uploader's next name.
    pub(crate) first: Name,
    /// The new floor, and the segments that stay.
    pub(crate) manifest: Manifest,
    /// For new segments.
    pub(crate) pieces: Vec<Piece>,
    pub(crate) generation: u32,
    /// Besides the old manifest and the log objects below the new floor.
    pub(crate) garbage: Garbage,
}

pub(crate) struct Outcome {
    pub(crate) record: WalRecord,
    pub(crate) uploaded: Manifest,
    /// If not, the change has lost, or a later one has already replaced it.
    pub(crate) is_current: bool,
    /// The objects that were uploaded.
    pub(crate) names: Numbers,
}

pub(crate) fn new_uploader(at: Objects<'_>) -> Name {
    Name { uploader: at.deps.random().max(1), number: 0 }
}

/// Registers an uploader, unless the state or the manifest has changed since `base`.
pub(crate) async fn register(at: Objects<'_>, base: &WalRecord) -> Result<Option<Name>, WalError> {
    let name = new_uploader(at);
    let add = |record: &mut WalRecord| {
        let is_same = record.version == base.version || active(InjectedBug::FlushDuringRecovery);
        (is_same && record.state == base.state && !record.uploaders.contains(&name)).then(|| {
            record.uploaders.push(name);
            Vec::new()
        })
    };
    Ok(metadata::update(at, add).await?.uploaders.contains(&name).then_some(name))
}

/// The uploader must call [`abandon`] unless the outcome is current.
pub(crate) async fn apply(at: Objects<'_>, change: Change) -> Outcome {
    let Change { state, first, mut manifest, pieces, generation, garbage } = change;
    let sizes = at.deps.sizes();
    let config = Config { segment_bytes: sizes.segment_bytes, ..at.deps.config };
    let packed = segments::pack(&config, at.wal, first, generation, pieces);
    let name = first.plus(packed.len() as u64);
    let mut objects = Vec::new();
    for (segment, object) in packed {
        objects.push((segment.name, object));
        manifest.segments.push(segment);
    }
    // A manifest exists only after its segments.
    let put = |(name, object): (Name, Vec<_>)| async move {
        // Log objects get a turn between the copies.
        tokio::task::yield_now().await;
        _ = at.put(name, &segments::coalesce(&object)).await;
    };
    let parallel = if state == State::Open { PARALLEL_PUTS_WHILE_OPEN } else { PARALLEL_PUTS };
    stream::iter(objects).for_each_concurrent(parallel.max(sizes.parallel_segments), put).await;
    let manifest_bytes = at.put(name, &manifest.to_object(at.wal, name)).await;
    let commit = |record: &mut WalRecord| {
        let ignores_state = active(InjectedBug::FlushDuringRecovery) && state == State::Open;
        if (record.state() != state && !ignores_state) || !record.uploaders.contains(&first) {
            return None;
        }
        let mut garbage = Garbage { manifest: Some(record.manifest), ..garbage.clone() };
        garbage.logs.push(Numbers::of_log(record.floor..manifest.floor));
        garbage.uploads.extend(retire(record, |it| *it != first && state != State::Open));
        record.uploaders.retain(|it| *it != first);
        match state {
            State::Open => record.uploaders.push(name.plus(1)),
            State::Recovering | State::Sealed => record.set_state(State::Sealed),
        }
        record.floor = manifest.floor;
        record.manifest = name;
        record.manifest_bytes = manifest_bytes;
        record.version += 1;
        Some(vec![metadata::schedule(at, record.version, garbage)])
    };
    let record = metadata::update(at, commit).await.unwrap_or_default();
    let names = Numbers::starting_at(first, name.number + 1 - first.number);
    Outcome { is_current: record.manifest == name, record, uploaded: manifest, names }
}

/// Removes uploaders from the record, and returns the names under which they may have stored objects.
pub(crate) fn retire(record: &mut WalRecord, selects: impl Fn(&Name) -> bool) -> Vec<Numbers> {
    record
        .uploaders
        .extract_if(.., |it| selects(it))
        .map(|it| Numbers::starting_at(it, CHANGE_OBJECTS_MAX))
        .collect()
}

/// Schedules the deletion of what an uploader may have stored after it was removed, because the sweep may already have
/// passed those names. The log must be sealed or deleted.
pub(crate) async fn abandon(
    at: Objects<'_>,
    names: Numbers,
    logs_unless_seals: Option<Numbers>,
) -> Result<(), WalError> {
    // A commit whose answer was lost may have succeeded, and then later manifests refer to its segments.
    let in_use = match async { metadata::with_manifest(at, metadata::load(at).await?).await }.await {
        _ if active(InjectedBug::AbandonCommitted) => Vec::new(),
        Ok((record, manifest)) => {
            manifest.segments.iter().map(|it| it.name).chain([record.manifest]).collect()
        }
        Err(WalError::NoRecord) => Vec::new(),
        Err(error) => return Err(error),
    };
    let uploads =
        names.names().filter(|it| !in_use.contains(it)).map(|it| Numbers::starting_at(it, 1)).collect();
    // This order is after that of all changes.
    let order = names.uploader | 1 << 63;
    let garbage = Garbage { uploads, logs_unless_seals, ..Garbage::default() };
    metadata::commit(at, Txn { compares: Vec::new(), ops: vec![metadata::schedule(at, order, garbage)] })
        .await;
    Ok(())
}
