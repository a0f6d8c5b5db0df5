//! Rebuilds a lost manifest from the segment footers. The result cannot prove that an entry is absent.

use super::{SegmentRow, id_of, path};
use crate::format::journal::claimed_generation;
use crate::format::ledger_state::LedgerRow;
use crate::format::segment::{Footer, TRAILER, footer_len};
use crate::manifest::Content;
use geminga_common::disk::{ALIGN, Disk, OpenMode};
use geminga_common::error::Code;
use geminga_common::ids::LedgerId;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// Lists the segments with valid footers and their ledgers. Terms, seals (ends of closed ledgers) and
/// tombstones cannot be recovered.
pub(crate) fn rebuild(disk: &dyn Disk, dir: &Path) -> io::Result<Content> {
    let mut content = Content { mark: 1, ..Content::default() };
    let mut ledgers: BTreeMap<LedgerId, LedgerRow> = BTreeMap::new();
    for name in disk.list(dir)? {
        let Some(id) = id_of(&name) else { continue };
        content.segment_ids.next = content.segment_ids.next.max(id + 2);
        let Some((row, footer)) = read(disk, dir, id) else {
            if is_bulk_file(disk, dir, id) {
                content.bulk_files.push(id);
                continue;
            }
            tracing::warn!(
                code = %Code::DATA_LOSS,
                name,
                "corrupt segment footer: its entries cannot be listed"
            );
            continue;
        };
        for run in &footer.runs {
            let last = Some(run.last());
            let known = ledgers.entry(run.ledger).or_default();
            known.flushed = known.flushed.max(last);
        }
        content.segments.push(row);
    }
    content.ledgers = ledgers.into_iter().collect();
    Ok(content)
}

/// Whether a file without a footer is an unfinished bulk file, which has a journal header and ends with a page.
fn is_bulk_file(disk: &dyn Disk, dir: &Path, id: u64) -> bool {
    let Ok(file) = disk.open(&path(dir, id), OpenMode::Read) else { return false };
    let mut header = [0; 32];
    file.len().is_ok_and(|len| len.is_multiple_of(ALIGN as u64))
        && file.read_exact_at(&mut header, 0).is_ok()
        && claimed_generation(&header).is_some()
}

fn read(disk: &dyn Disk, dir: &Path, id: u64) -> Option<(SegmentRow, Footer)> {
    let file = disk.open(&path(dir, id), OpenMode::Read).ok()?;
    let len = file.len().ok()?;
    let mut trailer = [0; TRAILER];
    file.read_exact_at(&mut trailer, len.checked_sub(TRAILER as u64)?).ok()?;
    let footer = footer_len(&trailer)?;
    let live = len.checked_sub(footer)?;
    let mut bytes = vec![0; usize::try_from(footer).ok()?];
    file.read_exact_at(&mut bytes, live).ok()?;
    let footer_read = Footer::decode(&bytes, id)?;
    let low = footer_read.runs.first()?.ledger;
    let high = footer_read.runs.last()?.ledger;
    let row = SegmentRow { id, len, footer, ledgers: low..=high, live, punch_due: false, small: false };
    Some((row, footer_read))
}
