//! Reads objects back and checks them against the ledger metadata. A ledger is verified in full before its
//! commit.

use crate::blob::{BlobError, BlobStore};
use crate::format::directory::{self, CompoundTrailer, Directory};
use crate::format::footer::{Footer, Row, Trailer};
use crate::format::{FormatError, HEADER_LEN, TRAILER_LEN, block, check_header};
use crate::key::ParsedKey;
use crate::range_source::{BufferedObject, RangeSource};
use crate::state::{ObjectRef, Part};
use crate::store_name::StoreName;
use crate::writer::{LedgerTotals, ObjectLayout};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, LedgerId, TopicId};
use geminga_common::low_priority::Stopped;
use std::ops::Range;

/// Bytes per range request when a whole object is read back for verification.
pub(crate) const RUN_BYTES: u64 = 8 << 20;

/// An object cannot be read, or is not the expected one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store request failed.
    #[error(transparent)]
    Blob(#[from] BlobError),
    /// The object is corrupt.
    #[error("object {key} is corrupt: {error}")]
    Format {
        /// The object key.
        key: String,
        /// The decoding error.
        error: FormatError,
    },
    /// The object differs from what the metadata describes.
    #[error("object {key} is not the expected object: {what}")]
    Mismatch {
        /// The object key.
        key: String,
        /// The property that differs.
        what: &'static str,
    },
    /// The process is shutting down.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl Coded for ObjectError {
    fn code(&self) -> Code {
        match self {
            ObjectError::Blob(error) => error.code(),
            ObjectError::Format { error: FormatError::Version(_), .. } => Code::FORMAT_TOO_NEW,
            ObjectError::Stopped(_) => Code::SHUTTING_DOWN,
            ObjectError::Format { .. } | ObjectError::Mismatch { .. } => Code::OBJECT_DAMAGED,
        }
    }
}

/// Reads a ledger's footer with one request.
///
/// # Errors
/// The request fails, or the object is corrupt or does not match.
pub async fn footer(
    blobs: &dyn BlobStore,
    key: &str,
    ledger: LedgerId,
    object: &ObjectRef,
) -> Result<Footer, ObjectError> {
    footer_from(&blobs, key, ledger, object).await
}

async fn footer_from(
    ranges: &impl RangeSource,
    key: &str,
    ledger: LedgerId,
    object: &ObjectRef,
) -> Result<Footer, ObjectError> {
    let shape = &object.shape;
    let base = object.base();
    let tail = ranges.read(key, base + shape.footer_offset..base + shape.size).await?;
    footer_of(key, ledger, shape, &tail)
}

/// Decodes and checks a footer. `tail` holds the ledger's footer and trailer.
pub(crate) fn footer_of(
    key: &str,
    ledger: LedgerId,
    shape: &ObjectLayout,
    tail: &[u8],
) -> Result<Footer, ObjectError> {
    let damaged = |error| ObjectError::Format { key: key.to_owned(), error };
    let trailer = Trailer::open(tail).map_err(damaged)?;
    let other = |what| ObjectError::Mismatch { key: key.to_owned(), what };
    if trailer.object_length() != shape.size || trailer.footer_offset != shape.footer_offset {
        return Err(other("size mismatch"));
    }
    if trailer.footer_crc != shape.footer_crc {
        return Err(other("footer checksum mismatch"));
    }
    if trailer.ledger != ledger {
        return Err(other("ledger id mismatch"));
    }
    Footer::open(&tail[..tail.len() - TRAILER_LEN], &trailer).map_err(damaged)
}

/// Lists the ledgers in an object, given only its key and size. Takes one request, or two for a compound
/// object. Does not read the footers.
///
/// # Errors
/// A request fails, or the object is corrupt.
pub async fn discover(
    blobs: &dyn BlobStore,
    key: &str,
    size: u64,
    named: &ParsedKey,
    store: StoreName,
) -> Result<Vec<(LedgerId, ObjectRef)>, ObjectError> {
    let damaged = |error| ObjectError::Format { key: key.to_owned(), error };
    let other = |what| ObjectError::Mismatch { key: key.to_owned(), what };
    let from = size.checked_sub(TRAILER_LEN as u64).ok_or_else(|| other("too short to be valid"))?;
    let last = blobs.range(key, from..size).await?;
    let attempt = named.attempt;
    let begun_ms = named.begun_ms;
    let Some(end) = CompoundTrailer::open(&last).map_err(damaged)? else {
        let trailer = Trailer::open(&last).map_err(damaged)?;
        if trailer.object_length() != size {
            return Err(other("size mismatch"));
        }
        let shape =
            ObjectLayout { size, footer_offset: trailer.footer_offset, footer_crc: trailer.footer_crc };
        return Ok(vec![(trailer.ledger, ObjectRef { attempt, begun_ms, shape, part: None, store })]);
    };
    if end.object_length() != size {
        return Err(other("size mismatch"));
    }
    if end.first != named.ledger {
        return Err(other("its first ledger is not the one that its key names"));
    }
    let directory = Directory::open(&blobs.range(key, end.offset..from).await?, &end).map_err(damaged)?;
    let place = |row: &directory::Row| {
        let part = Some(Part { first: end.first, offset: row.offset, whole: size });
        (row.ledger, ObjectRef { attempt, begun_ms, shape: row.shape, part, store })
    };
    Ok(directory.rows.iter().map(place).collect())
}

/// Checks the object's size and the ledger's footer against the metadata. Takes two requests.
///
/// # Errors
/// The object is missing, unreadable or does not match.
pub async fn size_and_footer(
    blobs: &dyn BlobStore,
    key: &str,
    ledger: LedgerId,
    closed: LedgerTotals,
    object: &ObjectRef,
) -> Result<Footer, ObjectError> {
    check_size(blobs, key, object).await?;
    checked_footer(&blobs, key, ledger, closed, object).await
}

async fn check_size(blobs: &dyn BlobStore, key: &str, object: &ObjectRef) -> Result<(), ObjectError> {
    let good = blobs.size(key).await? == object.whole();
    if good { Ok(()) } else { Err(ObjectError::Mismatch { key: key.to_owned(), what: "size mismatch" }) }
}

async fn checked_footer(
    ranges: &impl RangeSource,
    key: &str,
    ledger: LedgerId,
    closed: LedgerTotals,
    object: &ObjectRef,
) -> Result<Footer, ObjectError> {
    let footer = footer_from(ranges, key, ledger, object).await?;
    if (footer.entries, footer.length) != (closed.entries, closed.length) {
        return Err(ObjectError::Mismatch { key: key.to_owned(), what: "entry count or length mismatch" });
    }
    Ok(footer)
}

/// Reads every byte of a ledger from its object and checks it against the metadata.
///
/// # Errors
/// The object is missing, unreadable, corrupt or does not match.
pub async fn whole(
    blobs: &dyn BlobStore,
    key: &str,
    ledger: LedgerId,
    closed: LedgerTotals,
    object: &ObjectRef,
) -> Result<(), ObjectError> {
    check_size(blobs, key, object).await?;
    verify_blocks(&blobs, key, ledger, closed, object).await
}

/// Verifies an object that holds several ledgers in full, including its directory. Reads in large chunks,
/// because the ledgers are small.
///
/// # Errors
/// The object is missing, unreadable, corrupt or does not match.
pub async fn compound(
    blobs: &dyn BlobStore,
    key: &str,
    ledgers: &[(LedgerId, LedgerTotals, ObjectRef)],
) -> Result<(), ObjectError> {
    let other = |what| ObjectError::Mismatch { key: key.to_owned(), what };
    let Some((first, _, object)) = ledgers.first() else { return Err(other("no ledgers to verify")) };
    check_size(blobs, key, object).await?;
    let named =
        ParsedKey { topic: TopicId(0), ledger: *first, attempt: object.attempt, begun_ms: object.begun_ms };
    let listed = discover(blobs, key, object.whole(), &named, object.store).await?;
    if !listed.iter().copied().eq(ledgers.iter().map(|(ledger, _, object)| (*ledger, *object))) {
        return Err(other("its list of ledgers differs from the ledgers that were uploaded"));
    }
    let buffered = BufferedObject::new(blobs, object.whole(), RUN_BYTES);
    for (ledger, closed, object) in ledgers {
        buffered.fetch(key, object.base()..object.base() + object.shape.size).await?;
        verify_blocks(&buffered, key, *ledger, *closed, object).await?;
    }
    Ok(())
}

async fn verify_blocks(
    ranges: &impl RangeSource,
    key: &str,
    ledger: LedgerId,
    closed: LedgerTotals,
    object: &ObjectRef,
) -> Result<(), ObjectError> {
    let damaged = |error| ObjectError::Format { key: key.to_owned(), error };
    let other = |what| ObjectError::Mismatch { key: key.to_owned(), what };
    let footer = checked_footer(ranges, key, ledger, closed, object).await?;
    let base = object.base();
    check_header(&ranges.read(key, base..base + HEADER_LEN as u64).await?).map_err(damaged)?;
    let mut entries = 0;
    let mut length = 0;
    for run in runs(&footer.rows, RUN_BYTES) {
        let rows = &footer.rows[run];
        let span = span(rows);
        let bytes = ranges.read(key, base + span.start..base + span.end).await?;
        for row in rows {
            let at = (row.offset - span.start) as usize;
            let block = bytes.slice(at..at + row.length as usize);
            for entry in block::open_at(block, row).map_err(damaged)? {
                if entry.id != EntryId(entries) {
                    return Err(other("entries out of order"));
                }
                entries += 1;
                length += entry.size() as u64;
            }
        }
    }
    if (entries, length) == (closed.entries, closed.length) {
        Ok(())
    } else {
        Err(other("entry count or length mismatch"))
    }
}

/// Returns the byte range of the consecutive blocks that these index rows describe.
pub(crate) fn span(rows: &[Row]) -> Range<u64> {
    let start = rows.first().map_or(0, |row| row.offset);
    start..rows.last().map_or(start, |row| row.range().end)
}

/// Groups the index rows of consecutive blocks into runs of at most `bytes_max` bytes, and at least one row.
pub(crate) fn runs(rows: &[Row], bytes_max: u64) -> Vec<Range<usize>> {
    let mut found: Vec<Range<usize>> = Vec::new();
    for (nth, row) in rows.iter().enumerate() {
        match found.last_mut() {
            Some(run) if row.range().end - rows[run.start].offset <= bytes_max => run.end = nth + 1,
            _ => found.push(nth..nth + 1),
        }
    }
    found
}
