//! The journal file format. A file is a header page followed by batches, each aligned to 4096 bytes. A batch
//! holds the records of one synced write. The generation is a number that is new each time a file is created
//! or reused, so that stale batches in a reused file are ignored.
//!
//! Header: magic `GMJRNL01` (8 bytes), version u32 = 1, shard u16, number of shards u16, store id u64,
//! generation u64, CRC32C u32 of the preceding 32 bytes. An all-zero file was never used. In a bulk file, a u64 with its
//! allocated size follows.
//!
//! Batch: magic `GMBT` (4 bytes), CRC32C u32, generation u64, sequence number u64, highest durable sequence
//! number u64, length of the records u32, record count u32, records, zero padding. The CRC covers the store
//! id, so that a payload cannot imitate a batch, and everything from the generation to the last record.
//!
//! Each record starts with its kind as a u8:
//!
//! | Kind | Record | Fields (u64 unless stated) |
//! |---|---|---|
//! | 1 | add | ledger, entry id, CRC u32, entry header (32 bytes), length u32, payload |
//! | 2 | term | ledger, term |
//! | 3 | hint | ledger, LAC, LAFR |
//! | 4 | delete | ledger |
//! | 5 | seal | ledger, last entry |
//! | 6 | attributes | ledger, length u32, bytes |
//! | 7 | replay stopped | sequence number |
//! | 8 | idle marker | |
//! | 9 | dead-id watermark | ledger |
//! | 10 | padding, only in bulk files | length u32, zeros |

use super::ledger_state::{decode_attributes, encode_attributes};
use super::{Fields, Fill, id_word};
use bytes::Bytes;
use geminga_bookie_client::entry::{Entry, HEADER_LEN, Header};
use geminga_bookie_client::record::LedgerAttributes;
use geminga_common::buffer_pool;
use geminga_common::checksum::{Crc32c, crc32c};
use geminga_common::disk::ALIGN;
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::sync::Arc;

const FILE_MAGIC: &[u8; 8] = b"GMJRNL01";
const BATCH_MAGIC: &[u8; 4] = b"GMBT";
/// The highest valid sequence number of a journal write; a higher one is corrupt even if its checksum
/// matches. Startup continues from the highest number it finds, which must not overflow.
const SEQ_MAX: u64 = 1 << 62;
const VERSION: u32 = 1;
pub(crate) const BATCH_HEADER: usize = 40;
/// Size of an add record without its payload, in bytes.
const ADD_HEAD: usize = 1 + 16 + 4 + HEADER_LEN + 4;
/// The first byte (kind) of the journal record that says at which sequence number a replay stopped.
const REPLAY_STOPPED: u8 = 7;
pub(super) const ADD: u8 = 1;
const PADDING: u8 = 10;
/// Size of a padding record without its zeros, in bytes.
const PADDING_HEAD: usize = 5;

/// One journal record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    Add { ledger: LedgerId, entry: Entry },
    Term { ledger: LedgerId, term: Term },
    Hint { ledger: LedgerId, lac: Option<EntryId>, lafr: Option<EntryId> },
    Delete { ledger: LedgerId },
    Seal { ledger: LedgerId, last: Option<EntryId> },
    Attributes { ledger: LedgerId, attributes: Arc<LedgerAttributes> },
    ReplayStopped { seq: u64 },
    Idle,
    Watermark { to: LedgerId },
    Padding { zeros: u32 },
}

impl Record {
    pub(crate) fn len(&self) -> usize {
        match self {
            Record::Add { entry, .. } => ADD_HEAD + entry.payload.len(),
            Record::Term { .. } | Record::Seal { .. } => 17,
            Record::Hint { .. } => 25,
            Record::Delete { .. } | Record::ReplayStopped { .. } | Record::Watermark { .. } => 9,
            Record::Attributes { attributes, .. } => 1 + 8 + 4 + 2 + 40 + 4 + attributes.owner.len(),
            Record::Idle => 1,
            Record::Padding { zeros } => PADDING_HEAD + *zeros as usize,
        }
    }

    /// The record to put first if this one would follow `before` bytes of records, so that the disk can take its
    /// payload from where it is in memory.
    pub(crate) fn padding(&self, before: usize) -> Option<Self> {
        let Record::Add { entry, .. } = self else { return None };
        let unpadded = BATCH_HEADER + before + PADDING_HEAD + ADD_HEAD;
        let zeros = (entry.payload.as_ptr().addr().wrapping_sub(unpadded) % ALIGN) as u32;
        is_pooled(&entry.payload).then_some(Record::Padding { zeros })
    }

    fn encode<'a>(&'a self, out: &mut Fill<'_>, gaps: Option<&mut Vec<Gap<'a>>>) {
        match self {
            Record::Add { ledger, entry } => {
                out.put(&[ADD]);
                out.u64(ledger.0);
                out.u64(entry.id.0);
                out.u32(entry.crc);
                out.put(&entry.header.encode());
                out.u32(entry.payload.len() as u32);
                match gaps {
                    Some(gaps) => put_around_pages(out, &entry.payload, gaps),
                    None => put_payload(out, &entry.payload),
                }
            }
            Record::Term { ledger, term } => {
                out.put(&[2]);
                out.u64(ledger.0);
                out.u64(term.0);
            }
            Record::Hint { ledger, lac, lafr } => {
                out.put(&[3]);
                out.u64(ledger.0);
                out.u64(id_word(*lac));
                out.u64(id_word(*lafr));
            }
            Record::Delete { ledger } => {
                out.put(&[4]);
                out.u64(ledger.0);
            }
            Record::Seal { ledger, last } => {
                out.put(&[5]);
                out.u64(ledger.0);
                out.u64(id_word(*last));
            }
            Record::Attributes { ledger, attributes } => {
                let bytes = encode_attributes(attributes);
                out.put(&[6]);
                out.u64(ledger.0);
                out.u32(bytes.len() as u32);
                out.put(&bytes);
            }
            Record::ReplayStopped { seq } => {
                out.put(&[REPLAY_STOPPED]);
                out.u64(*seq);
            }
            Record::Idle => out.put(&[8]),
            Record::Watermark { to } => {
                out.put(&[9]);
                out.u64(to.0);
            }
            Record::Padding { zeros } => {
                out.put(&[PADDING]);
                out.u32(*zeros);
                out.buf[out.at..][..*zeros as usize].fill(0);
                out.at += *zeros as usize;
            }
        }
    }

    fn decode(f: &mut Fields<'_>, whole: &Bytes) -> Option<Self> {
        let kind = f.u8()?;
        match kind {
            REPLAY_STOPPED => return Some(Record::ReplayStopped { seq: f.u64()? }),
            8 => return Some(Record::Idle),
            9 => return Some(Record::Watermark { to: LedgerId(f.u64()?) }),
            PADDING => {
                let zeros = f.u32()?;
                let is_zeroed = f.take(zeros as usize)?.iter().all(|byte| *byte == 0);
                return is_zeroed.then_some(Record::Padding { zeros });
            }
            _ => {}
        }
        let ledger = LedgerId(f.u64()?);
        Some(match kind {
            ADD => Record::Add { ledger, entry: decode_entry(f, whole)? },
            2 => Record::Term { ledger, term: Term(f.u64()?) },
            3 => Record::Hint { ledger, lac: f.id()?, lafr: f.id()? },
            4 => Record::Delete { ledger },
            5 => Record::Seal { ledger, last: f.id()? },
            6 => {
                let len = f.u32()? as usize;
                Record::Attributes { ledger, attributes: Arc::new(decode_attributes(f.take(len)?)?) }
            }
            _ => return None,
        })
    }
}

/// Pages that an encoded batch lacks: their offset in it, and their bytes within a payload.
pub(crate) type Gap<'a> = (usize, &'a [u8]);

fn is_pooled(payload: &[u8]) -> bool {
    // The checksum of a batch is derived from those of such long payloads, so it does not read the gaps.
    payload.len() >= 4 * ALIGN && buffer_pool::contains(payload)
}

fn put_payload(out: &mut Fill<'_>, bytes: &[u8]) {
    geminga_common::copies::note(bytes.len());
    out.put(bytes);
}

/// Leaves a gap for the whole pages of a pooled payload, if they fall on pages of the batch.
fn put_around_pages<'a>(out: &mut Fill<'_>, payload: &'a [u8], gaps: &mut Vec<Gap<'a>>) {
    if payload.as_ptr().addr() % ALIGN != out.at % ALIGN || !is_pooled(payload) {
        return put_payload(out, payload);
    }
    let (head, rest) = payload.split_at(out.at.next_multiple_of(ALIGN) - out.at);
    let (pages, tail) = rest.split_at(rest.len() / ALIGN * ALIGN);
    put_payload(out, head);
    gaps.push((out.at, pages));
    out.at += pages.len();
    put_payload(out, tail);
}

/// The pieces to write for an encoded batch with `gaps`.
pub(crate) fn pieces<'a>(batch: &'a [u8], gaps: &[Gap<'a>]) -> Vec<&'a [u8]> {
    let mut pieces = Vec::with_capacity(2 * gaps.len() + 1);
    let mut from = 0;
    for (at, pages) in gaps {
        pieces.extend([&batch[from..*at], pages]);
        from = at + pages.len();
    }
    pieces.push(&batch[from..]);
    pieces
}

/// Decodes one entry of a journal record or segment block from `f`, which reads from `whole`. The payload is
/// a slice of `whole`. The entry id `u64::MAX` is rejected, because other formats store id + 1.
pub(crate) fn decode_entry(f: &mut Fields<'_>, whole: &Bytes) -> Option<Entry> {
    let id = f.u64().filter(|id| *id < u64::MAX).map(EntryId)?;
    let crc = f.u32()?;
    let header = Header::decode(&f.array()?).ok()?;
    let len = f.u32()? as usize;
    let payload = whole.slice_ref(f.take(len)?);
    Some(Entry { id, crc, header, payload: payload.into() })
}

/// The store and shard that a journal file belongs to, as written in the file's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    pub(crate) store: u64,
    pub(crate) shard: u16,
    /// The number of shards with which the store was created.
    pub(crate) shards: u16,
}

pub(crate) fn encode_header(owner: Owner, generation: u64) -> [u8; 36] {
    let mut out = [0; 36];
    out[..8].copy_from_slice(FILE_MAGIC);
    out[8..12].copy_from_slice(&VERSION.to_le_bytes());
    out[12..14].copy_from_slice(&owner.shard.to_le_bytes());
    out[14..16].copy_from_slice(&owner.shards.to_le_bytes());
    out[16..24].copy_from_slice(&owner.store.to_le_bytes());
    out[24..32].copy_from_slice(&generation.to_le_bytes());
    let crc = crc32c(&out[..32]);
    out[32..].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Decodes a journal file's header and returns its generation (a number that changes when the file is
/// reused). Returns `None` if the header is invalid or belongs to another `owner`.
pub(crate) fn decode_header(page: &[u8], owner: Owner) -> Option<u64> {
    let generation = u64::from_le_bytes(page.get(24..32)?.try_into().ok()?);
    (page.get(..36)? == encode_header(owner, generation)).then_some(generation)
}

/// The bytes of a bulk file's header page that hold its allocated size.
pub(crate) const BULK_CAPACITY: std::ops::Range<usize> = 36..44;

/// The generation that a file's header claims, without verifying it. `None` if it is not a journal file.
pub(crate) fn claimed_generation(header: &[u8]) -> Option<u64> {
    Fields(header.strip_prefix(FILE_MAGIC)?.get(16..)?).u64()
}

/// The header fields of a batch: the records of one journal write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchHead {
    pub(crate) generation: u64,
    pub(crate) seq: u64,
    pub(crate) durable: u64,
}

/// Size on disk of one journal write with `records_len` bytes of records, including header and padding.
pub(crate) fn batch_len(records_len: usize) -> usize {
    (BATCH_HEADER + records_len).next_multiple_of(ALIGN)
}

/// Like [`encode_with_gaps`], without gaps.
#[cfg(any(test, feature = "test-util"))]
pub(crate) fn encode_batch(
    out: &mut [u8],
    store: u64,
    head: BatchHead,
    records: &[Record],
    len: usize,
) -> usize {
    encode_with_gaps(out, store, head, records, len, None)
}

/// Encodes one journal write (batch) at the start of `out` and returns its length. The entries' checksums
/// must already be verified. `out` must hold at least [`batch_len`] bytes and need not be zeroed. With `gaps`,
/// the pages that need no copy are listed there instead.
pub(crate) fn encode_with_gaps<'a>(
    out: &mut [u8],
    store: u64,
    head: BatchHead,
    records: &'a [Record],
    len: usize,
    mut gaps: Option<&mut Vec<Gap<'a>>>,
) -> usize {
    let total = batch_len(len);
    let end = BATCH_HEADER + len;
    let mut fill = Fill { buf: out, at: 0 };
    fill.put(BATCH_MAGIC);
    fill.u32(0);
    for word in [head.generation, head.seq, head.durable] {
        fill.u64(word);
    }
    fill.u32(len as u32);
    fill.u32(records.len() as u32);
    let mut sum = Crc32c::new().update(&store.to_le_bytes());
    let mut summed = 8;
    for record in records {
        record.encode(&mut fill, gaps.as_deref_mut());
        if let Record::Add { ledger, entry } = record {
            super::sum_up_to(fill.buf, fill.at, *ledger, entry, &mut sum, &mut summed);
        }
    }
    assert_eq!(fill.at, end, "encoded length must match Record::len");
    out[end..total].fill(0);
    let crc = sum.update(&out[summed..end]).value();
    out[4..8].copy_from_slice(&crc.to_le_bytes());
    total
}

/// A journal batch (one write) whose checksum matches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) head: BatchHead,
    /// Length of the records, in bytes.
    pub(crate) records_len: usize,
    /// Number of records.
    pub(crate) count: u32,
}

/// Returns the sequence number and padded length from the header of the journal write at the start of
/// `bytes`, without verifying its checksum. Returns `None` if no write of this file `generation` starts
/// there.
pub(crate) fn claimed(bytes: &[u8], generation: u64) -> Option<(u64, usize)> {
    let mut f = Fields(bytes);
    let magic = f.take(4)? == BATCH_MAGIC;
    let _crc = f.u32()?;
    let own = f.u64()? == generation;
    let seq = f.u64()?;
    let _durable = f.u64()?;
    let records_len = f.u32()? as usize;
    (magic && own).then(|| (seq, batch_len(records_len)))
}

/// Salvages the entries of a corrupt batch whose own checksums match. Other records have no checksum and are
/// dropped. The length of a corrupt entry may be wrong, so entries after it are kept only if the records end
/// exactly at the end of the batch.
pub(crate) fn intact_adds(batch: &Bytes) -> Vec<Record> {
    let Some(mut head) = batch.get(BATCH_HEADER - 8..BATCH_HEADER).map(Fields) else { return Vec::new() };
    let (Some(len), Some(count)) = (head.u32(), head.u32()) else { return Vec::new() };
    let records = batch.slice(BATCH_HEADER..BATCH_HEADER.saturating_add(len as usize).min(batch.len()));
    let mut sure = Vec::new();
    let mut likely = Vec::new();
    let mut f = Fields(&records);
    let mut doubt = false;
    for _ in 0..count {
        let rest = f.0;
        match Record::decode(&mut f, &records) {
            Some(Record::Add { ledger, entry }) if entry.verify(ledger) => {
                if doubt { &mut likely } else { &mut sure }.push(Record::Add { ledger, entry });
            }
            Some(Record::Add { .. }) => doubt = true,
            Some(_) => {}
            None => {
                // The record does not decode. If it is an add with a corrupt entry header, its length field
                // still shows where the next record starts.
                let Some(end) = rest.get(ADD_HEAD - 4..ADD_HEAD).and_then(|len| Fields(len).u32()) else {
                    return sure;
                };
                let Some(next) = rest.get(ADD_HEAD + end as usize..).filter(|_| rest[0] == ADD) else {
                    return sure;
                };
                f = Fields(next);
                doubt = true;
            }
        }
    }
    if f.0.is_empty() && len as usize == records.len() {
        sure.extend(likely);
    }
    sure
}

/// Whether all records of a batch decode and all its entries match their checksums.
pub(crate) fn has_only_intact_adds(batch: &Bytes) -> bool {
    let records = || {
        let mut f = Fields(batch.get(BATCH_HEADER - 8..)?);
        let len = f.u32()?;
        let count = f.u32()?;
        decode_records(&batch.slice_ref(f.take(len as usize)?), count)
    };
    let is_corrupt =
        |record: &Record| matches!(record, Record::Add { ledger, entry } if !entry.verify(*ledger));
    records().is_some_and(|records| !records.iter().any(is_corrupt))
}

/// Whether a journal write begins with the record that says where an earlier replay stopped.
pub(crate) fn starts_with_replay_stop(records: &[u8]) -> bool {
    records.first() == Some(&REPLAY_STOPPED)
}

/// Decodes the journal write (batch) at the start of `bytes`. Returns `None` if it is corrupt, belongs to
/// another store, or is left over from an earlier use (`generation`) of the file.
pub(crate) fn decode_batch(bytes: &[u8], store: u64, generation: u64) -> Option<Found> {
    let mut f = Fields(bytes);
    if f.take(4)? != BATCH_MAGIC {
        return None;
    }
    let crc = f.u32()?;
    let head = BatchHead { generation: f.u64()?, seq: f.u64()?, durable: f.u64()? };
    let records_len = f.u32()? as usize;
    let count = f.u32()?;
    if head.generation != generation || head.seq.max(head.durable) > SEQ_MAX {
        return None;
    }
    f.take(records_len)?;
    let body = &bytes[8..BATCH_HEADER + records_len];
    let sum = Crc32c::new().update(&store.to_le_bytes()).update(body).value();
    (sum == crc).then_some(Found { head, records_len, count })
}

/// Decodes the `n` records of one journal write. Returns `None` if one of them is unknown or malformed.
pub(crate) fn decode_records(records: &Bytes, n: u32) -> Option<Vec<Record>> {
    let mut f = Fields(records);
    let out = (0..n).map(|_| Record::decode(&mut f, records)).collect::<Option<Vec<_>>>()?;
    f.end()?;
    Some(out)
}
