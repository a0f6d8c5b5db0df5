//! One run of a topic's delay index: a [side ledger](crate::managed_ledger::side) that lists delayed entries
//! in the order of their delivery times.
//!
//! (v = varint, p = v ledger + v entry)
//!
//! | Part | Contents |
//! |---|---|
//! | block | for each entry: v delivery time less the previous one in the block, p, 4-byte little-endian key hash |
//! | trailer | byte version 1, v last delivery time, the positions of all entries as a cursor log's `holes` |
//! | summary | empty |

use crate::codec::{Reader, put_position, put_varint};
use crate::cursor::Holes;
use crate::cursor::ack_codec::put_holes;
use crate::managed_ledger::side::{FinishedSide, Purpose, SideError};
use crate::managed_ledger::side_io::{Footer, SideReader, SideWriter};
use bytes::Bytes;
use geminga_common::ids::Position;

const VERSION: u8 = 1;
/// Entries per block. Each subscription holds one block of each run in memory.
const BLOCK_ENTRIES: usize = 2048;

/// A delayed entry. The order is that of delivery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Delayed {
    /// The delivery time, in milliseconds since 1970.
    pub due_ms: u64,
    /// The entry's position.
    pub position: Position,
    /// The hash of the entry's key.
    pub key_hash: u32,
}

/// Writes a run.
pub struct RunWriter {
    ledger: SideWriter,
    block: Vec<Delayed>,
    positions: Holes,
    last_due_ms: u64,
}

impl RunWriter {
    /// Starts a run in an empty ledger.
    #[must_use]
    pub fn new(ledger: SideWriter) -> Self {
        Self { ledger, block: Vec::new(), positions: Holes::default(), last_due_ms: 0 }
    }

    /// Adds an entry, which must not be due before any earlier one. A repeated position is ignored.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub async fn push(&mut self, entry: Delayed) -> Result<(), SideError> {
        debug_assert!(entry.due_ms >= self.last_due_ms, "a run is sorted");
        self.last_due_ms = entry.due_ms;
        if self.positions.insert(entry.position) {
            self.block.push(entry);
        }
        if self.block.len() >= BLOCK_ENTRIES { self.end_block().await } else { Ok(()) }
    }

    async fn end_block(&mut self) -> Result<(), SideError> {
        let block = encode_block(&self.block);
        self.block.clear();
        if block.is_empty() { Ok(()) } else { self.ledger.block(block.into()).await }
    }

    /// Completes the run.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub async fn finish(mut self) -> Result<(FinishedSide, RunIndex), SideError> {
        self.end_block().await?;
        let mut trailer = vec![VERSION];
        put_varint(&mut trailer, self.last_due_ms);
        put_holes(&mut trailer, &self.positions);
        let index = RunIndex {
            footer: self.ledger.footer(),
            positions: self.positions,
            last_due_ms: self.last_due_ms,
        };
        Ok((self.ledger.finish(Purpose::DelayRun, &trailer, Bytes::new()).await?, index))
    }
}

/// The part of a run that stays in memory.
#[derive(Debug)]
pub struct RunIndex {
    footer: Footer,
    /// The positions of all entries in the run.
    pub positions: Holes,
    /// The delivery time of the last entry, in milliseconds since 1970.
    pub last_due_ms: u64,
}

impl RunIndex {
    /// Reads the index.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn load(ledger: &SideReader) -> Result<Self, SideError> {
        let (footer, trailer) = ledger.footer().await?;
        let mut reader = Reader(&trailer);
        if reader.byte()? != VERSION {
            return Err(SideError::Corrupt);
        }
        Ok(Self { footer, last_due_ms: reader.varint()?, positions: reader.holes()? })
    }

    /// The number of blocks.
    #[must_use]
    pub fn blocks(&self) -> usize {
        self.footer.blocks()
    }

    /// Reads the entries of one block.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn read(&self, ledger: &SideReader, block: usize) -> Result<Vec<Delayed>, SideError> {
        decode_block(&ledger.block(&self.footer, block).await?)
    }
}

fn encode_block(entries: &[Delayed]) -> Vec<u8> {
    let mut out = Vec::with_capacity(12 * entries.len());
    let mut previous_ms = 0;
    for entry in entries {
        put_varint(&mut out, entry.due_ms - std::mem::replace(&mut previous_ms, entry.due_ms));
        put_position(&mut out, entry.position);
        out.extend_from_slice(&entry.key_hash.to_le_bytes());
    }
    out
}

fn decode_block(block: &[u8]) -> Result<Vec<Delayed>, SideError> {
    let mut reader = Reader(block);
    let mut entries = Vec::with_capacity(BLOCK_ENTRIES);
    let mut due_ms = 0_u64;
    while !reader.is_empty() {
        due_ms = due_ms.saturating_add(reader.varint()?);
        let position = reader.position()?;
        let key_hash = u32::from_le_bytes(reader.take(4)?.try_into().expect("four bytes"));
        entries.push(Delayed { due_ms, position, key_hash });
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{EntryId, LedgerId};
    use geminga_common::rng::Rng;

    #[test]
    fn the_format_is_stable_and_damage_causes_no_panic() {
        let entry = |due_ms, entry| Delayed {
            due_ms,
            position: Position::new(LedgerId(3), EntryId(entry)),
            key_hash: 9,
        };
        let entries = [entry(300, 7), entry(305, 2)];
        let mut bytes = encode_block(&entries);
        let mut rng = Rng::seeded(1);
        assert_eq!(bytes, [0xac, 2, 3, 7, 9, 0, 0, 0, 5, 3, 2, 9, 0, 0, 0]);
        assert_eq!(decode_block(&bytes).unwrap(), entries);
        for _ in 0..2000 {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] = rng.next_u64() as u8;
            assert!(decode_block(&bytes).map_or(true, |entries| entries.is_sorted_by_key(|it| it.due_ms)));
        }
    }
}
