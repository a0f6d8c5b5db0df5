//! Reads a shard's manifest, segment list and journal before it starts, and reports missing data.

use super::{OpenError, Opening, ShardPaths};
use crate::format::identity::Identity;
use crate::injected_bugs::{InjectedBug, active};
use crate::journal::{self, JournalScan, Range};
use crate::manifest::{Content, Manifest, ManifestError};
use crate::segments::{HandleCache, Segment, SegmentRow, rebuild};
use crate::store::loss_detection::{self, Lost};
use geminga_common::disk::{Disk, OpenMode};
use std::sync::Arc;

/// The on-disk state of one shard.
pub(super) struct Found {
    pub(super) manifest: Option<Manifest>,
    pub(super) content: Content,
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) held: Arc<HandleCache>,
    pub(super) journal: JournalScan,
}

impl Opening<'_> {
    /// Reads a shard's state and appends its losses to `lost`. Losses that may affect any ledger also set the
    /// data-loss flag in `identity`. A missing segment only counts as corruption.
    pub(super) fn look(
        &self,
        place: &ShardPaths,
        store: u64,
        identity: &mut Identity,
        lost: &mut Vec<Lost>,
    ) -> Result<Found, OpenError> {
        if identity.data_loss {
            lost.push(loss_detection::identity(self.disk, place)?);
        }
        let (manifest, content) = manifest(self.disk, place, identity, lost)?;
        let dir = place.data_dir.join("segments");
        let open = |row: &SegmentRow| Arc::new(Segment::open(&self.held, &dir, row.clone()));
        let segments: Vec<_> = content.segments.iter().map(open).collect();
        lost.extend(loss_detection::segments(&segments));
        let range = Range { mark: content.mark, mark_at: content.mark_at, reach: content.reach };
        let scanned = journal::look(self.disk, place, store, &content.bulk_files, range, content.durable)?;
        // If a test injects the bug `IdentityMissingOk`, a directory without an `IDENTITY` file is treated as
        // new.
        let taken_back = active(InjectedBug::IdentityMissingOk) && !identity.journaled;
        let unnoticed = active(InjectedBug::JournalLossUnnoticed) || taken_back;
        let mut missing = if unnoticed {
            Vec::new()
        } else {
            loss_detection::journal(place, &content, manifest.is_some(), &scanned, identity.boot)
        };
        if identity.journaled && scanned.is_empty() && !unnoticed {
            missing = vec![loss_detection::no_journal(place)];
        }
        identity.data_loss |= scanned.damaged() || !missing.is_empty();
        lost.extend(missing);
        Ok(Found { manifest, content, segments, held: self.held.clone(), journal: scanned })
    }
}

/// Opens the manifest. If it is lost, rebuilds its content from the segment footers.
fn manifest(
    disk: &dyn Disk,
    place: &ShardPaths,
    identity: &mut Identity,
    losses: &mut Vec<Lost>,
) -> Result<(Option<Manifest>, Content), OpenError> {
    let dir = &place.data_dir;
    let path = dir.join("manifest.redb");
    let mut known = disk.list(dir)?.iter().any(|name| name == "manifest.redb");
    if known && identity.boot > 0 {
        // Treat an empty manifest file as lost, because redb would silently initialise it as a new database.
        known = disk.open(&path, OpenMode::Read)?.len()? > 0;
    }
    if identity.boot > 0 && !known {
        losses.push(loss_detection::manifest(place, "is missing or empty"));
        identity.data_loss = true;
    }
    let lost = || rebuild(disk, &dir.join("segments"));
    if identity.data_loss && !known {
        return Ok((None, lost()?));
    }
    match Manifest::open(disk, &path) {
        Ok((manifest, content)) => {
            // If the manifest has a higher boot count than the `IDENTITY` file, that file was rolled back.
            if content.boot > identity.boot {
                losses.push(loss_detection::manifest(place, "is newer than the IDENTITY file"));
                identity.data_loss = true;
            }
            Ok((Some(manifest), content))
        }
        Err(ManifestError::Io(error)) => Err(error.into()),
        Err(ManifestError::Corrupt) => {
            losses.push(loss_detection::manifest(place, "is corrupt"));
            identity.data_loss = true;
            Ok((None, lost()?))
        }
    }
}
