//! The footer and the trailer. The footer holds the ledger's attributes and totals and the block index, with
//! one row per block. The trailer locates the footer.

use super::attributes::Attributes;
use super::{FormatError, HEADER_LEN, VERSION, u32_at, u64_at};
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_common::checksum::crc32c;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
use std::ops::Range;

/// Size of the trailer, which ends every object.
pub const TRAILER_LEN: usize = 48;
const FOOTER_MAGIC: [u8; 4] = *b"GMFT";
const TRAILER_MAGIC: [u8; 8] = *b"GMOBJEND";
const FIXED_LEN: usize = 64;
const ROW_LEN: usize = 40;

/// The index row of one block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// The id of the block's first entry.
    pub first: EntryId,
    /// When the broker received the first entry, in ms since 1970.
    pub first_publish_ms: u64,
    /// Topic-wide index of the first entry's first message.
    pub first_index: MessageIndex,
    /// Byte offset of the block, from the start of the ledger's bytes in the object.
    pub offset: u64,
    /// Bytes of the block, its header included.
    pub length: u32,
    /// A copy of the checksum in the block header.
    pub crc: u32,
}

impl Row {
    /// The block's byte range in the object.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.length)
    }
}

/// The footer of an offloaded ledger: its attributes, its totals and the index of its blocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Footer {
    /// Describes the ledger and its topic.
    pub attributes: Attributes,
    /// One index row per block, in entry order. Never empty.
    pub rows: Vec<Row>,
    /// Number of entries in the ledger.
    pub entries: u64,
    /// Bytes of headers and payloads: the ledger's length.
    pub length: u64,
    /// Time stamp of the last entry, ms since 1970.
    pub last_publish_ms: u64,
}

/// Size, footer offset and footer checksum of a finished object. Together they identify its content.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ObjectLayout {
    /// Size of the encoded ledger in bytes, from its header to its trailer.
    pub size: u64,
    /// Offset of the footer.
    pub footer_offset: u64,
    /// Checksum of the footer, which in turn contains the checksums of all blocks.
    pub footer_crc: u32,
}

/// The fixed-size end of an offloaded ledger, which locates the footer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trailer {
    /// Offset of the footer, which follows the last block.
    pub footer_offset: u64,
    /// Length of the footer in bytes.
    pub footer_length: u64,
    /// The ledger id. Detects an object that is stored under the wrong key.
    pub ledger: LedgerId,
    /// Checksum of the footer.
    pub footer_crc: u32,
}

impl Footer {
    /// Returns the number of the block that holds an entry.
    #[must_use]
    pub fn block_of(&self, entry: EntryId) -> Option<usize> {
        if entry.0 >= self.entries {
            return None;
        }
        self.rows.partition_point(|row| row.first <= entry).checked_sub(1)
    }

    /// Encodes the footer and the trailer for an object whose blocks end at `offset`. Also returns the footer
    /// checksum.
    #[must_use]
    pub fn seal(&self, offset: u64) -> (Bytes, u32) {
        let attributes = self.attributes.encode();
        let mut out =
            BytesMut::with_capacity(FIXED_LEN + attributes.len() + ROW_LEN * self.rows.len() + TRAILER_LEN);
        out.put_slice(&FOOTER_MAGIC);
        out.put_u16_le(VERSION);
        out.put_u16_le(0);
        out.put_u32_le(attributes.len() as u32);
        out.put_u32_le(self.rows.len() as u32);
        for number in [self.entries, self.length, self.last_publish_ms, offset, 0, 0] {
            out.put_u64_le(number);
        }
        out.put_slice(&attributes);
        for row in &self.rows {
            for number in [row.first.0, row.first_publish_ms, row.first_index.0, row.offset] {
                out.put_u64_le(number);
            }
            out.put_u32_le(row.length);
            out.put_u32_le(row.crc);
        }
        let length = out.len() as u64;
        let crc = crc32c(&out);
        let start = out.len();
        out.put_slice(&TRAILER_MAGIC);
        out.put_u16_le(VERSION);
        out.put_u16_le(0);
        out.put_u32_le(crc);
        out.put_u64_le(offset);
        out.put_u64_le(length);
        out.put_u64_le(self.attributes.ledger.0);
        out.put_u32_le(0);
        let trailer_crc = crc32c(&out[start..]);
        out.put_u32_le(trailer_crc);
        (out.freeze(), crc)
    }

    /// Decodes the footer and validates it against the trailer.
    ///
    /// # Errors
    /// The footer is corrupt, inconsistent or of an unknown version.
    pub fn open(bytes: &[u8], trailer: &Trailer) -> Result<Self, FormatError> {
        if bytes.len() as u64 != trailer.footer_length || bytes.len() < FIXED_LEN {
            return Err(FormatError::Length("the footer"));
        }
        if bytes[..4] != FOOTER_MAGIC {
            return Err(FormatError::Magic("the footer"));
        }
        if crc32c(bytes) != trailer.footer_crc {
            return Err(FormatError::Checksum("the footer"));
        }
        let version = u16::from_le_bytes([bytes[4], bytes[5]]);
        if version != VERSION {
            return Err(FormatError::Version(version));
        }
        let attributes = u32_at(bytes, 8) as usize;
        let rows = u32_at(bytes, 12) as usize;
        let wanted = rows.checked_mul(ROW_LEN).and_then(|rows| rows.checked_add(FIXED_LEN + attributes));
        if wanted != Some(bytes.len()) {
            return Err(FormatError::Length("the footer"));
        }
        let row = |at: &[u8]| Row {
            first: EntryId(u64_at(at, 0)),
            first_publish_ms: u64_at(at, 8),
            first_index: MessageIndex(u64_at(at, 16)),
            offset: u64_at(at, 24),
            length: u32_at(at, 32),
            crc: u32_at(at, 36),
        };
        let footer = Self {
            attributes: Attributes::decode(&bytes[FIXED_LEN..FIXED_LEN + attributes])?,
            rows: bytes[FIXED_LEN + attributes..].chunks_exact(ROW_LEN).map(row).collect(),
            entries: u64_at(bytes, 16),
            length: u64_at(bytes, 24),
            last_publish_ms: u64_at(bytes, 32),
        };
        footer.check(trailer)?;
        if u64_at(bytes, 40) != trailer.footer_offset || bytes[48..FIXED_LEN] != [0; 16] {
            return Err(FormatError::Inconsistent("footer and trailer disagree"));
        }
        Ok(footer)
    }

    /// Checks that blocks fill the space between header and footer without gaps, and that entry ids ascend
    /// from 0.
    fn check(&self, trailer: &Trailer) -> Result<(), FormatError> {
        let mut at = HEADER_LEN as u64;
        let mut first = 0;
        for (nth, row) in self.rows.iter().enumerate() {
            if row.offset != at || (nth == 0) != (row.first.0 == 0) || row.first.0 < first {
                return Err(FormatError::Inconsistent("index rows are out of order or not contiguous"));
            }
            at = row.range().end;
            let next = row.first.0.checked_add(1);
            first = next.ok_or(FormatError::Inconsistent("entry id out of range in an index row"))?;
        }
        if at != trailer.footer_offset || self.rows.is_empty() || self.entries < first {
            return Err(FormatError::Inconsistent("blocks do not fill the object"));
        }
        if self.attributes.ledger != trailer.ledger {
            return Err(FormatError::Inconsistent("footer and trailer name different ledgers"));
        }
        Ok(())
    }
}

impl Trailer {
    /// Decodes the trailer from the last bytes of an object.
    ///
    /// # Errors
    /// The trailer is missing, corrupt or of an unknown version.
    pub fn open(bytes: &[u8]) -> Result<Self, FormatError> {
        let start = bytes.len().checked_sub(TRAILER_LEN).ok_or(FormatError::Length("the trailer"))?;
        let bytes = &bytes[start..];
        if bytes[..8] != TRAILER_MAGIC {
            return Err(FormatError::Magic("the trailer"));
        }
        if crc32c(&bytes[..TRAILER_LEN - 4]) != u32_at(bytes, TRAILER_LEN - 4) {
            return Err(FormatError::Checksum("the trailer"));
        }
        match u16::from_le_bytes([bytes[8], bytes[9]]) {
            VERSION if bytes[10..12] == [0; 2] && bytes[40..44] == [0; 4] => {}
            VERSION => return Err(FormatError::Inconsistent("reserved bytes of the trailer are not 0")),
            other => return Err(FormatError::Version(other)),
        }
        let trailer = Self {
            footer_offset: u64_at(bytes, 16),
            footer_length: u64_at(bytes, 24),
            ledger: LedgerId(u64_at(bytes, 32)),
            footer_crc: u32_at(bytes, 12),
        };
        match trailer.footer_offset.checked_add(trailer.footer_length) {
            Some(end) if end < u64::MAX - TRAILER_LEN as u64 => Ok(trailer),
            _ => Err(FormatError::Length("the footer")),
        }
    }

    /// Returns the size of the encoded ledger in bytes, from its header to this trailer.
    #[must_use]
    pub fn object_length(&self) -> u64 {
        self.footer_offset + self.footer_length + TRAILER_LEN as u64
    }
}
