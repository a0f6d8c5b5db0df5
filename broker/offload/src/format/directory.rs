//! The directory of a compound object, which holds several ledgers.
//!
//! A compound object is a concatenation of complete single-ledger objects, each with offsets relative to its
//! own start. The directory and a trailer follow. The trailer has the same length as a single-ledger trailer
//! but a different magic number. Normal reads do not use the directory, because the topic record has the
//! offsets. Recovery from the bucket needs it.

use super::footer::ObjectLayout;
use super::{FormatError, HEADER_LEN, TRAILER_LEN, VERSION, u32_at, u64_at};
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_common::checksum::crc32c;
use geminga_common::ids::LedgerId;

const DIRECTORY_MAGIC: [u8; 4] = *b"GMDR";
const END_MAGIC: [u8; 8] = *b"GMPARTED";
const FIXED_LEN: usize = 16;
const ROW_LEN: usize = 40;

/// Locates one ledger within an object that holds several ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// The id of the ledger that this row locates.
    pub ledger: LedgerId,
    /// Offset of the ledger's object within the compound object.
    pub offset: u64,
    /// Size and footer location of the ledger's object.
    pub shape: ObjectLayout,
}

/// The table of contents of an object that holds several ledgers, in the order of their ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    /// One row per ledger; at least two.
    pub rows: Vec<Row>,
}

/// The trailer of a compound object (one that holds several ledgers). It locates the directory of ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompoundTrailer {
    /// Offset of the directory, which follows the last ledger.
    pub offset: u64,
    /// Length of the directory of ledgers, in bytes.
    pub length: u64,
    /// The first ledger, whose id is in the object key.
    pub first: LedgerId,
    /// Number of ledgers.
    pub ledgers: u32,
    /// Checksum of the directory.
    pub crc: u32,
}

impl Directory {
    /// Encodes the directory and the trailer.
    ///
    /// # Panics
    /// If there are no rows.
    #[must_use]
    pub fn seal(&self) -> Bytes {
        let first = self.rows[0];
        let last = self.rows[self.rows.len() - 1];
        let mut out = BytesMut::with_capacity(FIXED_LEN + ROW_LEN * self.rows.len() + TRAILER_LEN);
        out.put_slice(&DIRECTORY_MAGIC);
        out.put_u16_le(VERSION);
        out.put_u16_le(0);
        out.put_u32_le(self.rows.len() as u32);
        out.put_u32_le(0);
        for row in &self.rows {
            for number in [row.ledger.0, row.offset, row.shape.size, row.shape.footer_offset] {
                out.put_u64_le(number);
            }
            out.put_u32_le(row.shape.footer_crc);
            out.put_u32_le(0);
        }
        let length = out.len() as u64;
        let crc = crc32c(&out);
        let start = out.len();
        out.put_slice(&END_MAGIC);
        out.put_u16_le(VERSION);
        out.put_u16_le(0);
        out.put_u32_le(crc);
        out.put_u64_le(last.offset + last.shape.size);
        out.put_u64_le(length);
        out.put_u64_le(first.ledger.0);
        out.put_u32_le(self.rows.len() as u32);
        let end_crc = crc32c(&out[start..]);
        out.put_u32_le(end_crc);
        out.freeze()
    }

    /// Decodes the directory and validates it against the trailer.
    ///
    /// # Errors
    /// The directory is corrupt, inconsistent or of an unknown version.
    pub fn open(bytes: &[u8], end: &CompoundTrailer) -> Result<Self, FormatError> {
        if bytes.len() as u64 != end.length || bytes.len() < FIXED_LEN {
            return Err(FormatError::Length("the directory"));
        }
        if bytes[..4] != DIRECTORY_MAGIC {
            return Err(FormatError::Magic("the directory"));
        }
        if crc32c(bytes) != end.crc {
            return Err(FormatError::Checksum("the directory"));
        }
        let version = u16::from_le_bytes([bytes[4], bytes[5]]);
        if version != VERSION {
            return Err(FormatError::Version(version));
        }
        let count = u32_at(bytes, 8);
        if (count as usize).checked_mul(ROW_LEN).and_then(|rows| rows.checked_add(FIXED_LEN))
            != Some(bytes.len())
        {
            return Err(FormatError::Length("the directory"));
        }
        let row = |at: &[u8]| Row {
            ledger: LedgerId(u64_at(at, 0)),
            offset: u64_at(at, 8),
            shape: ObjectLayout {
                size: u64_at(at, 16),
                footer_offset: u64_at(at, 24),
                footer_crc: u32_at(at, 32),
            },
        };
        let reserved = |at: &[u8]| u32_at(at, 36) == 0;
        if bytes[6..8] != [0; 2]
            || u32_at(bytes, 12) != 0
            || !bytes[FIXED_LEN..].chunks_exact(ROW_LEN).all(reserved)
        {
            return Err(FormatError::Inconsistent("reserved bytes of the directory are not 0"));
        }
        let directory = Self { rows: bytes[FIXED_LEN..].chunks_exact(ROW_LEN).map(row).collect() };
        directory.check(end)?;
        Ok(directory)
    }

    /// Checks that ledger ids ascend and that the ledgers fill the space before the directory without gaps.
    fn check(&self, end: &CompoundTrailer) -> Result<(), FormatError> {
        let mut at = 0_u64;
        let mut last = None;
        for row in &self.rows {
            let shape = row.shape;
            let fits = shape.footer_offset > HEADER_LEN as u64
                && shape.size.checked_sub(TRAILER_LEN as u64).is_some_and(|ends| shape.footer_offset < ends);
            if row.offset != at || last.is_some_and(|last| row.ledger <= last) || !fits {
                return Err(FormatError::Inconsistent("directory rows are out of order or out of bounds"));
            }
            at = at.checked_add(shape.size).ok_or(FormatError::Length("a directory row"))?;
            last = Some(row.ledger);
        }
        let names = (self.rows.first().map(|row| row.ledger), self.rows.len());
        if names != (Some(end.first), end.ledgers as usize) || names.1 < 2 || at != end.offset {
            return Err(FormatError::Inconsistent("directory and trailer disagree"));
        }
        Ok(())
    }
}

impl CompoundTrailer {
    /// Decodes the trailer from the last bytes of an object. Returns `None` if it is not a compound object.
    ///
    /// # Errors
    /// The trailer is corrupt or of an unknown version.
    pub fn open(bytes: &[u8]) -> Result<Option<Self>, FormatError> {
        let Some(start) = bytes.len().checked_sub(TRAILER_LEN) else { return Ok(None) };
        let bytes = &bytes[start..];
        if bytes[..8] != END_MAGIC {
            return Ok(None);
        }
        if crc32c(&bytes[..TRAILER_LEN - 4]) != u32_at(bytes, TRAILER_LEN - 4) {
            return Err(FormatError::Checksum("the trailer"));
        }
        match u16::from_le_bytes([bytes[8], bytes[9]]) {
            VERSION if bytes[10..12] == [0; 2] => {}
            VERSION => return Err(FormatError::Inconsistent("reserved bytes of the trailer are not 0")),
            other => return Err(FormatError::Version(other)),
        }
        let end = Self {
            offset: u64_at(bytes, 16),
            length: u64_at(bytes, 24),
            first: LedgerId(u64_at(bytes, 32)),
            ledgers: u32_at(bytes, 40),
            crc: u32_at(bytes, 12),
        };
        match end.offset.checked_add(end.length) {
            Some(ends) if ends < u64::MAX - TRAILER_LEN as u64 => Ok(Some(end)),
            _ => Err(FormatError::Length("the directory")),
        }
    }

    /// Returns the size of the whole object in bytes, including the directory and this trailer.
    #[must_use]
    pub fn object_length(&self) -> u64 {
        self.offset + self.length + TRAILER_LEN as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn directory() -> Directory {
        let row = |ledger, offset, size| Row {
            ledger: LedgerId(ledger),
            offset,
            shape: ObjectLayout { size, footer_offset: size - 100, footer_crc: 0x0403_0201 },
        };
        Directory { rows: vec![row(7, 0, 300), row(9, 300, 200)] }
    }

    fn opened(bytes: &[u8]) -> Result<Option<Directory>, FormatError> {
        let Some(end) = CompoundTrailer::open(bytes)? else { return Ok(None) };
        Directory::open(&bytes[..bytes.len() - TRAILER_LEN], &end).map(Some)
    }

    #[test]
    fn golden_bytes_never_change() {
        let bytes = directory().seal();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
        assert_eq!(opened(&bytes), Ok(Some(directory())));
        let end = CompoundTrailer::open(&bytes).unwrap().unwrap();
        assert_eq!((end.object_length(), end.first, end.ledgers), (500 + bytes.len() as u64, LedgerId(7), 2));
    }

    const GOLDEN: &str = concat!(
        "474d4452010000000200000000000000070000000000000000000000000000002c01000000000000c800000000000000",
        "010203040000000009000000000000002c01000000000000c80000000000000064000000000000000102030400000000",
        "474d50415254454401000000d868c43bf401000000000000600000000000000007000000000000000200000058e5824c",
    );

    /// Applies `change`, encodes the directory with valid checksums, and decodes it again.
    fn with(change: impl FnOnce(&mut Directory)) -> Result<Option<Directory>, FormatError> {
        let mut changed = directory();
        change(&mut changed);
        opened(&changed.seal())
    }

    #[test]
    fn inconsistent_directories_are_rejected_despite_valid_checksums() {
        assert!(with(|d| d.rows[1].offset = 301).is_err(), "a gap");
        assert!(with(|d| d.rows[1].ledger = LedgerId(7)).is_err(), "a ledger twice");
        assert!(with(|d| d.rows.truncate(1)).is_err(), "one ledger alone");
        assert!(with(|d| d.rows[0].shape.footer_offset = 260).is_err(), "no room for a trailer");
        assert!(with(|d| d.rows[0].shape.footer_offset = 3).is_err(), "no room for a header");
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let bytes = directory().seal();
        for at in 0..bytes.len() * 8 {
            let mut changed = bytes.to_vec();
            changed[at / 8] ^= 1 << (at % 8);
            assert_ne!(opened(&changed), Ok(Some(directory())), "bit {at}");
            assert!(!matches!(opened(&changed), Ok(Some(_))), "bit {at}");
        }
        for left in 0..bytes.len() {
            assert!(!matches!(opened(&bytes[..left]), Ok(Some(_))), "{left} bytes");
            assert!(!matches!(opened(&bytes[bytes.len() - left..]), Ok(Some(_))), "last {left} bytes");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_directories_do_not_panic(
            mut body in proptest::collection::vec(any::<u8>(), FIXED_LEN..200),
            offset: u64,
            first: u64,
            ledgers in 0_u32..6,
        ) {
            body[..8].copy_from_slice(b"GMDR\x01\0\0\0");
            body[8..12].copy_from_slice(&ledgers.to_le_bytes());
            let end = CompoundTrailer { offset, length: body.len() as u64, first: LedgerId(first), ledgers, crc: crc32c(&body) };
            let _refused = Directory::open(&body, &end);
        }

        #[test]
        fn arbitrary_trailers_do_not_panic(mut last in proptest::collection::vec(any::<u8>(), TRAILER_LEN)) {
            last[..12].copy_from_slice(b"GMPARTED\x01\0\0\0");
            let crc = crc32c(&last[..44]).to_le_bytes();
            last[44..].copy_from_slice(&crc);
            if let Ok(Some(end)) = CompoundTrailer::open(&last) {
                prop_assert!(end.object_length() > end.offset);
            }
        }
    }
}
