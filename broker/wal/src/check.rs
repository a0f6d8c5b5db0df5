//! Compares the objects of all write-ahead logs with their metadata, for `storage fsck`. It writes nothing.

use crate::error::WalError;
use crate::format::{self, HEADER_LEN, Piece};
use crate::manifest::{Manifest, Segment};
use crate::metadata;
use crate::objects::{key, parse_key};
use crate::record::{CHANGE_OBJECTS_MAX, Garbage, Name, State, WalId, WalRecord};
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Record, list_all};
use geminga_offload::blob::BlobStore;
use geminga_offload::key::cluster_prefix;
use prost::Message as _;
use std::collections::BTreeMap;

/// The result of [`check`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// Manifests, segments and seals that passed the check.
    pub referenced: usize,
    /// Their total size.
    pub bytes: u64,
    /// Objects that are not yet flushed or committed.
    pub under_way: usize,
    /// Objects that are scheduled for deletion.
    pub to_be_removed: usize,
    /// The missing and corrupt objects and records.
    pub problems: Vec<WalError>,
}

struct Checker<'a> {
    meta: &'a dyn MetadataStore,
    blobs: &'a dyn BlobStore,
    prefix: String,
    listed: &'a BTreeMap<String, u64>,
    read_back: bool,
}

/// Removes from `listed`, the sizes of the cluster's objects by key, all that belong to a log. It must have been listed
/// before this call. With `read_back`, verifies every entry in the segments.
///
/// # Errors
/// A store cannot be read.
pub async fn check(
    meta: &dyn MetadataStore,
    blobs: &dyn BlobStore,
    cluster: &str,
    listed: &mut BTreeMap<String, u64>,
    read_back: bool,
) -> Result<Checked, WalError> {
    let keys = Keys::new(cluster);
    let prefix = cluster_prefix(cluster);
    let mut result = Checked::default();
    let mut records = BTreeMap::new();
    for stored in list_all(meta, &keys.wals_prefix()).await? {
        let Some(wal) = keys.wal_of_key(&stored.key).map(WalId) else { continue };
        let checker = Checker { meta, blobs, prefix: prefix.clone(), listed, read_back };
        let Some(log) = checker.current(wal, stored).await? else { continue };
        let sizes: Vec<_> =
            log.names.iter().filter_map(|it| listed.remove(&key(&prefix, wal, *it))).collect();
        result.referenced += sizes.len().saturating_sub(log.problems.len());
        result.bytes += sizes.iter().sum::<u64>();
        result.problems.extend(log.problems);
        records.insert(wal, log.record);
    }
    // Garbage is read after the records, so that an object that moves between them is seen at least once.
    for stored in list_all(meta, &keys.all_wal_garbage_prefix()).await? {
        let (Some(wal), Ok(garbage)) =
            (keys.wal_of_garbage_key(&stored.key), Garbage::decode(&stored.value[..]))
        else {
            result.problems.push(WalError::Corrupt(stored.key));
            continue;
        };
        let ranges = garbage.uploads.iter().chain(&garbage.logs).chain(&garbage.logs_unless_seals);
        let names = ranges.flat_map(|it| it.names()).chain(garbage.manifest);
        result.to_be_removed += names.filter_map(|it| listed.remove(&key(&prefix, WalId(wal), it))).count();
    }
    listed.retain(|key, size| {
        let Some((wal, name)) = parse_key(&prefix, key) else { return true };
        if name.uploader == 0 && *size == HEADER_LEN as u64 {
            result.referenced += 1;
            result.bytes += *size;
            return false;
        }
        let is_under_way = records.get(&wal).is_some_and(|record| is_under_way(record, name));
        result.under_way += usize::from(is_under_way);
        !is_under_way
    });
    Ok(result)
}

/// Whether a listed object may hold entries of a log. `None` if it belongs to no log.
#[must_use]
pub fn may_hold_entries(cluster: &str, key: &str, size: u64) -> Option<bool> {
    parse_key(&cluster_prefix(cluster), key).map(|_| size > HEADER_LEN as u64)
}

fn is_under_way(record: &WalRecord, name: Name) -> bool {
    match name.uploader {
        0 => record.state() != State::Sealed && name.number >= record.floor,
        _ => record.uploaders.iter().any(|next| (*next..next.plus(CHANGE_OBJECTS_MAX)).contains(&name)),
    }
}

/// One version of a log.
#[derive(Default)]
struct Log {
    record: WalRecord,
    /// Its manifest and segments.
    names: Vec<Name>,
    problems: Vec<WalError>,
}

impl Checker<'_> {
    /// Problems count only if the record has not changed during the check. `None` if the log was deleted.
    async fn current(&self, wal: WalId, mut stored: Record) -> Result<Option<Log>, WalError> {
        loop {
            let mut log = Log::default();
            match self.version(wal, &stored, &mut log).await {
                Err(error @ WalError::Unavailable(_)) => return Err(error),
                result => log.problems.extend(result.err()),
            }
            let is_unclear = |it: &WalError| matches!(it, WalError::Missing(_)) && log.names.len() == 1;
            let Some(now) = self.meta.get(&stored.key).await? else { return Ok(None) };
            if now == stored || log.problems.is_empty() {
                return Ok(Some(log));
            }
            // A busy writer changes its record faster than all segments can be read.
            if let Ok(Manifest { segments, .. }) =
                self.manifest(wal, &metadata::decode(&now.key, &now.value)?).await
                && !log.problems.iter().any(is_unclear)
            {
                let is_in_use =
                    |missing: &String| segments.iter().any(|it| key(&self.prefix, wal, it.name) == *missing);
                log.problems.retain(|it| !matches!(it, WalError::Missing(key) if !is_in_use(key)));
                return Ok(Some(log));
            }
            stored = now;
        }
    }

    async fn version(&self, wal: WalId, stored: &Record, log: &mut Log) -> Result<(), WalError> {
        log.record = metadata::decode(&stored.key, &stored.value)?;
        log.names.push(log.record.manifest);
        for segment in self.manifest(wal, &log.record).await?.segments {
            log.names.push(segment.name);
            match self.segment(key(&self.prefix, wal, segment.name), &segment).await {
                Err(error @ WalError::Unavailable(_)) => return Err(error),
                result => log.problems.extend(result.err()),
            }
        }
        Ok(())
    }

    async fn manifest(&self, wal: WalId, record: &WalRecord) -> Result<Manifest, WalError> {
        let key = key(&self.prefix, wal, record.manifest);
        let object = self.blobs.range(&key, 0..record.manifest_bytes).await?;
        Manifest::from_object(&object, wal, record.manifest).ok_or(WalError::Corrupt(key))
    }

    async fn segment(&self, key: String, segment: &Segment) -> Result<(), WalError> {
        // An unlisted object may have been uploaded after the listing.
        let size = match self.listed.get(&key) {
            Some(size) => *size,
            None => self.blobs.size(&key).await?,
        };
        let mut is_intact = size == segment.bytes();
        if is_intact && self.read_back {
            let object = self.blobs.range(&key, 0..size).await?;
            is_intact = segment.runs.iter().all(|run| {
                let bytes = object.slice(run.offset as usize..run.range().end as usize);
                format::entries(&Piece {
                    ledger: LedgerId(run.ledger),
                    first: run.first,
                    count: run.count,
                    bytes,
                })
                .is_some()
            });
        }
        is_intact.then_some(()).ok_or(WalError::Corrupt(key))
    }
}
