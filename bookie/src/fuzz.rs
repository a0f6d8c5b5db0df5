//! Fuzz entry points for the on-disk formats.
//!
//! Each tries the input as it is, and again with corrected checksums, to reach the code behind checksum
//! verification. A panic is a bug, for example a decoded value that does not round-trip.

use crate::format::identity::{Format, Identity};
use crate::format::journal::{self, BATCH_HEADER, BatchHead, Owner, Record};
use crate::format::ledger_state::LedgerRow;
use crate::format::segment::{self, Block, Footer, OpenBlock, Run, TRAILER};
use crate::manifest::{decode_segment, encode_segment};
use bytes::Bytes;
use geminga_common::checksum::crc32c;
use geminga_common::ids::LedgerId;

/// The store id that the fuzz targets use when they compute and verify checksums.
const STORE: u64 = 7;
const GENERATION: u64 = 1 << 32;
const SEGMENT: u64 = 9;

/// Fuzzes a journal file header, a batch and its records.
pub fn journal(bytes: &[u8]) {
    let owner = Owner { store: STORE, shard: 0, shards: 1 };
    let header = journal::decode_header(bytes, owner);
    assert!(header.is_none_or(|generation| bytes.starts_with(&journal::encode_header(owner, generation))));
    // First try the fuzz input unchanged. It decodes as a journal write only if its checksum happens to
    // match.
    if let Some(found) = journal::decode_batch(bytes, STORE, GENERATION) {
        records(&bytes[BATCH_HEADER..BATCH_HEADER + found.records_len], found.count);
    }
    let Some((count, body)) = bytes.split_first_chunk::<4>() else { return };
    let count = u32::from_le_bytes(*count);
    records(body, count);
    records(body, count % 8);
}

/// Decodes `body` as `count` journal records. If that succeeds, checks that they encode to the same bytes,
/// within a valid journal write.
fn records(body: &[u8], count: u32) {
    let Some(records) = journal::decode_records(&Bytes::copy_from_slice(body), count) else { return };
    assert_eq!(records.iter().map(Record::len).sum::<usize>(), body.len());
    // The journal encoder requires entries with valid checksums.
    let wrong = |r: &Record| matches!(r, Record::Add { ledger, entry } if !entry.verify(*ledger));
    if records.iter().any(wrong) {
        return;
    }
    let head = BatchHead { generation: GENERATION, seq: 5, durable: 4 };
    let mut out = vec![0xEE; journal::batch_len(body.len())];
    journal::encode_batch(&mut out, STORE, head, &records, body.len());
    let found = journal::decode_batch(&out, STORE, GENERATION).expect("a batch just written is valid");
    assert_eq!((found.head, found.records_len, found.count as usize), (head, body.len(), records.len()));
    assert_eq!(&out[BATCH_HEADER..BATCH_HEADER + body.len()], body);
}

/// Fuzzes a segment block.
pub fn block(bytes: &[u8]) {
    if let Some(entries) = segment::open_block(&Bytes::copy_from_slice(bytes), SEGMENT, 0) {
        drop(entries.collect::<Vec<_>>());
    }
    let listed = segment::Block { offset: 0, len: 0, ledger: geminga_common::ids::LedgerId(0), first: 0 };
    if let Some(mut entries) = segment::open_listed(&Bytes::copy_from_slice(bytes), SEGMENT, &listed) {
        entries.skip_to((listed.ledger, geminga_common::ids::EntryId(1)));
        drop(entries.collect::<Vec<_>>());
    }
    let Some((count, body)) = bytes.split_first_chunk::<4>() else { return };
    let mut sealed = Vec::new();
    let block = OpenBlock::begin(&mut sealed);
    sealed.extend_from_slice(body);
    block.seal(&mut sealed, u32::from_le_bytes(*count) % 64, SEGMENT, 4096);
    let sealed = Bytes::from(sealed);
    let entries = segment::open_block(&sealed, SEGMENT, 4096).expect("its checksum was just made");
    let mut again = Vec::new();
    entries
        .map_while(|entry| entry)
        .for_each(|(ledger, entry)| segment::push_entry(&mut again, ledger, &entry));
    assert!(body.starts_with(&again));
}

/// Fuzzes a segment footer.
pub fn footer(bytes: &[u8]) {
    if let Some(footer) = Footer::decode(bytes, SEGMENT) {
        assert_eq!(footer.encode(SEGMENT), bytes);
    }
    let mut words = bytes.chunks_exact(8).map(|w| u64::from_le_bytes(w.try_into().expect("eight bytes")));
    let mut footer = Footer::default();
    while let (Some(ledger), Some(first), Some(count)) = (words.next(), words.next(), words.next()) {
        let ledger = LedgerId(ledger);
        let offset = footer.blocks.last().map_or(0, |block: &Block| block.offset.wrapping_add(block.len));
        footer.runs.push(Run { ledger, first, count });
        footer.blocks.push(Block { offset, len: count, ledger, first });
    }
    let encoded = footer.encode(SEGMENT);
    assert_eq!(encoded.len(), footer.runs.len() * 24 + footer.blocks.len() * 32 + TRAILER);
    // Decoding rejects a footer whose runs or blocks are out of order. Any other footer must round-trip.
    assert!(Footer::decode(&encoded, SEGMENT).is_none_or(|again| again == footer));
}

/// Fuzzes the decoding of a ledger's row in the manifest.
pub fn row(bytes: &[u8]) {
    if let Some(row) = LedgerRow::decode(bytes) {
        assert_eq!(LedgerRow::decode(&row.encode()), Some(row));
    }
}

/// Fuzzes the decoding of a segment's row in the manifest.
pub fn segment_row(bytes: &[u8]) {
    if let Some(row) = decode_segment(SEGMENT, bytes) {
        assert_eq!(decode_segment(SEGMENT, &encode_segment(&row)), Some(row));
    }
}

/// Fuzzes the decoding of the files `FORMAT` and `IDENTITY`.
pub fn identity(bytes: &[u8]) {
    let sealed = [bytes, &crc32c(bytes).to_le_bytes()].concat();
    for bytes in [bytes, &sealed] {
        if let Ok(format) = Format::decode(bytes) {
            survives(bytes, &format.encode(), Format::decode(&format.encode()).as_ref() == Ok(&format));
        }
        if let Some(identity) = Identity::decode(bytes) {
            survives(bytes, &identity.encode(), Identity::decode(&identity.encode()) == Some(identity));
        }
    }
}

/// Asserts that a decoded value re-encodes to the same bytes, or to an equal value in the current version.
fn survives(bytes: &[u8], again: &[u8], same: bool) {
    assert!(same && (again == bytes || again.len() > bytes.len()), "{bytes:?} became {again:?}");
}

/// Recomputes the checksum of the journal batch, segment block or `IDENTITY` at the start of `bytes`. Lets a
/// test inject corruption that passes checksum verification.
pub fn reseal(bytes: &mut [u8], store: u64, segment: u64, offset: u64) {
    let word = |at: usize| {
        bytes.get(at..at + 4).map(|w| u32::from_le_bytes(w.try_into().expect("four bytes")) as usize)
    };
    let (Some(batch_len), Some(block_len)) = (word(32), word(8)) else { return };
    if bytes.starts_with(b"GMBT") && BATCH_HEADER + batch_len <= bytes.len() {
        let sum = geminga_common::checksum::Crc32c::new();
        let crc = sum.update(&store.to_le_bytes()).update(&bytes[8..BATCH_HEADER + batch_len]).value();
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    } else if bytes.starts_with(b"GMBK") && segment::BLOCK_HEADER + block_len <= bytes.len() {
        let end = segment::BLOCK_HEADER + block_len;
        let sum = geminga_common::checksum::Crc32c::new();
        let sum = sum.update(&segment.to_le_bytes()).update(&offset.to_le_bytes());
        let crc = sum.update(&bytes[8..end]).value();
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    } else if (bytes.starts_with(b"GMIDENT1") || bytes.starts_with(b"GMIDENT2")) && bytes.len() > 4 {
        let at = bytes.len() - 4;
        let crc = crc32c(&bytes[..at]);
        bytes[at..].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Recomputes the footer checksum of a segment file, if the trailer is complete. `bytes` must end where the
/// file ends.
pub fn reseal_footer(bytes: &mut [u8]) {
    let Some(at) = bytes.len().checked_sub(TRAILER) else { return };
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes")) as usize;
    let tables = word(at + 16).saturating_mul(24).saturating_add(word(at + 20).saturating_mul(32));
    if let Some(start) = at.checked_sub(tables) {
        let crc = crc32c(&bytes[start..at + 24]);
        bytes[at + 24..at + 28].copy_from_slice(&crc.to_le_bytes());
    }
}
