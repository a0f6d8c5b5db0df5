//! Encodes and decodes individually acked entries (holes) and partly acked batches. [`super::record`] has the byte
//! tables.

use crate::codec::{DecodeError, Decoded, Reader, put_bytes, put_position, put_varint};
use crate::cursor::individual_acks::{ENTRY_LIMIT, Holes};
use crate::cursor::state::{Acked, BATCH_WORDS_MAX, Batch};
use geminga_common::ids::{LedgerId, Position};
use roaring::RoaringBitmap;

const RANGES: u8 = 0;
const ROARING: u8 = 1;

pub(crate) fn put_acked(out: &mut Vec<u8>, acked: &Acked) {
    put_position(out, acked.floor);
    put_holes(out, &acked.holes);
    put_batches(out, acked.batches.iter().map(|(p, batch)| (*p, batch)), acked.batches.len());
}

pub(crate) fn put_holes(out: &mut Vec<u8>, holes: &Holes) {
    put_varint(out, holes.ledgers().count() as u64);
    for (ledger, bitmap) in holes.ledgers() {
        put_varint(out, ledger.0);
        let roaring = bitmap.serialized_size();
        match as_ranges(bitmap, roaring) {
            Some(ranges) => {
                out.push(RANGES);
                put_bytes(out, &ranges);
            }
            None => {
                out.push(ROARING);
                put_varint(out, roaring as u64);
                bitmap.serialize_into(&mut *out).expect("writing to a Vec cannot fail");
            }
        }
    }
}

/// Encodes the bitmap's ranges of set bits as pairs (gap since the last range, length), unless that takes
/// `limit` bytes or more.
fn as_ranges(bitmap: &RoaringBitmap, limit: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    let mut end = 0;
    let mut iter = bitmap.iter();
    while let Some(run) = iter.next_range() {
        let first = u64::from(*run.start());
        let after = u64::from(*run.end()) + 1;
        put_varint(&mut out, first - end);
        put_varint(&mut out, after - first);
        end = after;
        if out.len() >= limit {
            return None;
        }
    }
    Some(out)
}

pub(crate) fn put_batches<'a>(
    out: &mut Vec<u8>,
    batches: impl Iterator<Item = (Position, &'a Batch)>,
    count: usize,
) {
    put_varint(out, count as u64);
    for (p, batch) in batches {
        put_position(out, p);
        put_varint(out, u64::from(batch.size));
        put_varint(out, batch.remaining.len() as u64);
        batch.remaining.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
    }
}

impl Reader<'_> {
    pub(crate) fn acked(&mut self) -> Decoded<Acked> {
        let floor = self.position()?;
        let holes = self.holes()?;
        Ok(Acked { floor, holes, batches: self.batches()?.into_iter().collect() })
    }

    pub(crate) fn holes(&mut self) -> Decoded<Holes> {
        let mut holes = Holes::default();
        for _ in 0..self.varint()? {
            let ledger = LedgerId(self.varint()?);
            let bitmap = match self.byte()? {
                RANGES => from_ranges(self.bytes()?)?,
                ROARING => RoaringBitmap::deserialize_from(self.bytes()?)
                    .map_err(|_| DecodeError::Damaged("invalid bitmap of acknowledged entries"))?,
                _ => return Err(DecodeError::Damaged("invalid encoding of acknowledged ranges")),
            };
            holes.add(ledger, bitmap);
        }
        Ok(holes)
    }

    pub(crate) fn batches(&mut self) -> Decoded<Vec<(Position, Batch)>> {
        let mut batches = Vec::new();
        for _ in 0..self.varint()? {
            let p = self.position()?;
            let size = u32::try_from(self.varint()?).map_err(|_| DecodeError::Damaged("batch too large"))?;
            let words = self.varint()?;
            if words > BATCH_WORDS_MAX as u64 {
                return Err(DecodeError::Damaged("acknowledgement bitmap of a batch is too long"));
            }
            let bytes = self.take(words as usize * 8)?.chunks_exact(8);
            let word = |chunk: &[u8]| u64::from_le_bytes(chunk.try_into().expect("eight bytes"));
            batches.push((p, Batch { size, remaining: bytes.map(word).collect() }));
        }
        Ok(batches)
    }
}

fn from_ranges(bytes: &[u8]) -> Decoded<RoaringBitmap> {
    let mut reader = Reader(bytes);
    let mut bitmap = RoaringBitmap::new();
    let mut end = 0_u64;
    while !reader.is_empty() {
        let first = end.saturating_add(reader.varint()?);
        end = first.saturating_add(reader.varint()?);
        if end <= first || end > ENTRY_LIMIT {
            return Err(DecodeError::Damaged("invalid acknowledged range"));
        }
        bitmap.insert_range(first as u32..end as u32);
    }
    Ok(bitmap)
}
