//! A block: a run of consecutive entries, the unit of checksum, compression and caching.

use super::footer::Row;
use super::{ENTRY_HEADER_LEN, FormatError, u32_at, u64_at};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use geminga_common::checksum::Crc32c;
use geminga_common::ids::EntryId;

/// Size of the block header.
pub const BLOCK_HEADER_LEN: usize = 32;
/// Bytes before each entry's payload in a block body: length, entry checksum and entry header.
pub const ENTRY_OVERHEAD: usize = 8 + ENTRY_HEADER_LEN;
/// Maximum uncompressed body size. Bounds the allocation that a corrupt length can cause.
pub const BODY_MAX: usize = 1 << 30;

const MAGIC: [u8; 4] = *b"GMBK";

/// How the entries of a block are compressed.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// No compression. Most producers already compress their batches.
    #[default]
    None,
    /// zstd, level 1. A block that does not shrink is stored uncompressed.
    Zstd,
}

/// A ledger entry. The payload shares the block's memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry id.
    pub id: EntryId,
    /// The ledger protocol's checksum over ledger id, entry id, header and payload. It is stored unchanged,
    /// so the reading broker can verify the entry end to end.
    pub crc: u32,
    /// The ledger protocol's fixed entry header, unchanged.
    pub header: [u8; ENTRY_HEADER_LEN],
    /// The payload.
    pub payload: Bytes,
}

impl Entry {
    /// Size of header plus payload, as counted in ledger lengths and read budgets.
    #[must_use]
    pub fn size(&self) -> usize {
        ENTRY_HEADER_LEN + self.payload.len()
    }
}

/// The uncompressed entries of a block that is being built.
#[derive(Debug, Default)]
pub struct Body {
    bytes: BytesMut,
    entries: u32,
}

impl Body {
    /// Appends an entry.
    pub fn push(&mut self, entry: &Entry) {
        self.bytes.reserve(ENTRY_OVERHEAD + entry.payload.len());
        self.bytes.put_u32_le(entry.payload.len() as u32);
        self.bytes.put_u32_le(entry.crc);
        self.bytes.put_slice(&entry.header);
        self.bytes.put_slice(&entry.payload);
        self.entries += 1;
    }

    /// Current size of the body in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the block being built has no entries yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Encodes the body as a block whose first entry is `first`, and empties the body. Returns the block and
    /// its checksum.
    ///
    /// # Panics
    /// If zstd runs out of memory.
    pub fn seal(&mut self, first: EntryId, compression: Compression) -> (BytesMut, u32) {
        let plain = self.bytes.split();
        let packed = match compression {
            Compression::None => None,
            Compression::Zstd => {
                let packed =
                    zstd::bulk::compress(&plain, 1).expect("zstd in memory fails for lack of memory only");
                Some(packed).filter(|packed| packed.len() < plain.len())
            }
        };
        let stored: &[u8] = packed.as_deref().unwrap_or(&plain);
        let mut head = [0; BLOCK_HEADER_LEN];
        head[..4].copy_from_slice(&MAGIC);
        head[4] = u8::from(packed.is_some());
        head[8..16].copy_from_slice(&first.0.to_le_bytes());
        head[16..20].copy_from_slice(&std::mem::take(&mut self.entries).to_le_bytes());
        head[20..24].copy_from_slice(&(stored.len() as u32).to_le_bytes());
        head[24..28].copy_from_slice(&(plain.len() as u32).to_le_bytes());
        let crc = Crc32c::new().update(&head[..28]).update(stored).value();
        head[28..].copy_from_slice(&crc.to_le_bytes());
        let mut out = BytesMut::with_capacity(BLOCK_HEADER_LEN + stored.len());
        out.put_slice(&head);
        out.put_slice(stored);
        (out, crc)
    }
}

/// Decodes a block of entries and checks that it matches `row`, its description in the object's index.
///
/// # Errors
/// The block is corrupt, or does not match the row.
pub fn open_at(block: Bytes, row: &Row) -> Result<Vec<Entry>, FormatError> {
    let crc_matches = block.len() >= BLOCK_HEADER_LEN && u32_at(&block, 28) == row.crc;
    let entries = open(block)?;
    if !crc_matches || entries.first().is_none_or(|entry| entry.id != row.first) {
        return Err(FormatError::Inconsistent("block does not match its index row"));
    }
    Ok(entries)
}

/// Decodes a block into its entries.
///
/// # Errors
/// The block is truncated or corrupt.
pub fn open(mut block: Bytes) -> Result<Vec<Entry>, FormatError> {
    if block.len() < BLOCK_HEADER_LEN {
        return Err(FormatError::Length("a block"));
    }
    let head = block.split_to(BLOCK_HEADER_LEN);
    if head[..4] != MAGIC {
        return Err(FormatError::Magic("a block"));
    }
    let stored = u32_at(&head, 20) as usize;
    let plain = u32_at(&head, 24) as usize;
    if block.len() != stored || plain > BODY_MAX {
        return Err(FormatError::Length("a block"));
    }
    if Crc32c::new().update(&head[..28]).update(&block).value() != u32_at(&head, 28) {
        return Err(FormatError::Checksum("a block"));
    }
    let body = match (head[4], &head[5..8]) {
        (0, [0, 0, 0]) => block,
        (1, [0, 0, 0]) => zstd::bulk::decompress(&block, plain).map_err(|_| FormatError::Compression)?.into(),
        _ => return Err(FormatError::Compression),
    };
    if body.len() != plain {
        return Err(FormatError::Length("a block"));
    }
    split(body, u64_at(&head, 8), u32_at(&head, 16))
}

fn split(mut body: Bytes, first: u64, count: u32) -> Result<Vec<Entry>, FormatError> {
    const BAD_LENGTHS: FormatError =
        FormatError::Inconsistent("entry lengths do not add up to the block length");
    // Bound the count by the body size, so that a corrupt count cannot cause a large allocation.
    if count as usize > body.len() / ENTRY_OVERHEAD || first.checked_add(u64::from(count)).is_none() {
        return Err(BAD_LENGTHS);
    }
    let mut entries = Vec::with_capacity(count as usize);
    for nth in 0..u64::from(count) {
        if body.len() < ENTRY_OVERHEAD {
            return Err(BAD_LENGTHS);
        }
        let length = body.get_u32_le() as usize;
        let crc = body.get_u32_le();
        let header = body.split_to(ENTRY_HEADER_LEN);
        if body.len() < length {
            return Err(BAD_LENGTHS);
        }
        let header = header[..].try_into().expect("split at this length");
        entries.push(Entry { id: EntryId(first + nth), crc, header, payload: body.split_to(length) });
    }
    if body.is_empty() { Ok(entries) } else { Err(BAD_LENGTHS) }
}
