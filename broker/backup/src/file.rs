//! The envelope of every file of a backup: a Protocol Buffers message, the *head*, and an opaque body.
//!
//! | Offset | Size | Field, little endian |
//! |---|---|---|
//! | 0 | 8 | `GMBACKUP` |
//! | 8 | 4 | version, 1 |
//! | 12 | 4 | size of the head |
//! | 16 | 4 | size of the body |
//! | 20 | 4 | CRC-32C of the body |
//! | 24 | 4 | CRC-32C of the file's name, bytes 0 to 23 and the head |
//! | 28 | … | head, then body |
//!
//! The name is part of the checksum, so a file in the wrong place counts as corrupt. On the network it is empty.

use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_common::checksum::{Crc32c, crc32c};
use geminga_common::error::{Code, Coded};
use prost::Message;

const MAGIC: &[u8; 8] = b"GMBACKUP";
const VERSION: u32 = 1;
/// The size of the fields before the head.
pub const FIXED_LEN: usize = 28;

/// Why a file cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// The text says which check has failed.
    #[error("{0}")]
    Corrupt(&'static str),
    /// A later release wrote it, or the field is corrupt.
    #[error("unsupported format version {0}")]
    Version(u32),
}

impl Coded for FormatError {
    fn code(&self) -> Code {
        match self {
            Self::Corrupt(_) => Code::BACKUP_DAMAGED,
            Self::Version(_) => Code::FORMAT_TOO_NEW,
        }
    }
}

const WRONG_SIZE: FormatError = FormatError::Corrupt("wrong size");

fn head_checksum(name: &str, fixed: &[u8], head: &[u8]) -> u32 {
    Crc32c::new().update(name.as_bytes()).update(&fixed[..FIXED_LEN - 4]).update(head).value()
}

/// A body with its checksum, which is therefore computed only once for all files that have this body.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Body {
    bytes: Bytes,
    checksum: u32,
}

impl Body {
    /// Computes the checksum.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        Self { checksum: crc32c(&bytes), bytes }
    }

    /// The contents.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Encodes a file as two pieces, so that the body is not copied. The head and the body must each be smaller than 4 GiB.
    #[must_use]
    pub fn seal(&self, name: &str, head: &impl Message) -> [Bytes; 2] {
        let head = head.encode_to_vec();
        let mut start = Vec::with_capacity(FIXED_LEN + head.len());
        start.put_slice(MAGIC);
        [VERSION, head.len() as u32, self.bytes.len() as u32, self.checksum]
            .into_iter()
            .for_each(|it| start.put_u32_le(it));
        start.put_u32_le(head_checksum(name, &start, &head));
        start.put_slice(&head);
        [start.into(), self.bytes.clone()]
    }
}

/// Encodes a file that has no name and no body.
#[must_use]
pub fn seal(head: &impl Message) -> Bytes {
    let [start, _] = Body::default().seal("", head);
    start
}

/// The offsets at which the head and the body end. It needs [`FIXED_LEN`] bytes, and verifies no checksum.
pub fn ends(start: &[u8]) -> Result<(usize, usize), FormatError> {
    let fixed = start.get(..FIXED_LEN).ok_or(WRONG_SIZE)?;
    let mut fields = fixed.strip_prefix(MAGIC).ok_or(FormatError::Corrupt("not a file of a backup"))?;
    match fields.get_u32_le() {
        VERSION => {
            let head_end = FIXED_LEN + fields.get_u32_le() as usize;
            Ok((head_end, head_end + fields.get_u32_le() as usize))
        }
        other => Err(FormatError::Version(other)),
    }
}

/// Decodes the head from the first bytes of a file.
pub fn open_head<T: Message + Default>(name: &str, start: &Bytes) -> Result<T, FormatError> {
    let head = start.get(FIXED_LEN..ends(start)?.0).ok_or(WRONG_SIZE)?;
    if head_checksum(name, start, head) != (&start[24..]).get_u32_le() {
        return Err(FormatError::Corrupt("checksum mismatch"));
    }
    T::decode(start.slice_ref(head)).map_err(|_| FormatError::Corrupt("invalid contents"))
}

/// Decodes a whole file into its head and its body.
pub fn open<T: Message + Default>(name: &str, file: &Bytes) -> Result<(T, Body), FormatError> {
    let head = open_head(name, file)?;
    let (head_end, end) = ends(file)?;
    if end != file.len() {
        return Err(WRONG_SIZE);
    }
    let body = Body::new(file.slice(head_end..));
    if body.checksum != (&file[20..]).get_u32_le() {
        return Err(FormatError::Corrupt("checksum mismatch"));
    }
    Ok((head, body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::StoredPosition;

    const HEAD: StoredPosition = StoredPosition { ledger: 5, entry: 7 };

    #[test]
    fn a_file_matches_its_golden_bytes() {
        let body = Body::new("123456789".into());
        let file = Bytes::from(body.seal("a", &HEAD).concat());
        assert_eq!(file[..24], *b"GMBACKUP\x01\0\0\0\x04\0\0\0\x09\0\0\0\x83\x92\x06\xe3");
        assert_eq!(file[24..28], crc32c(&[b"a", &file[..24], &file[28..32]].concat()).to_le_bytes());
        assert_eq!(file[28..], *b"\x08\x05\x10\x07123456789");
        assert_eq!(open("a", &file), Ok((HEAD, body)));
        assert_eq!(open("", &seal(&HEAD)), Ok((HEAD, Body::default())));
        assert_eq!(open_head("a", &file.slice(..32)), Ok(HEAD));
    }

    #[test]
    fn every_changed_bit_size_or_name_is_refused() {
        let file = Body::new("body".into()).seal("a", &HEAD).concat();
        let is_refused = |name, bytes: Vec<u8>| open::<StoredPosition>(name, &bytes.into()).is_err();
        for bit in 0..file.len() * 8 {
            let mut changed = file.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(is_refused("a", changed) && is_refused("a", file[..bit / 8].to_vec()), "bit {bit}");
        }
        assert!(is_refused("b", file.clone()) && is_refused("a", [&file[..], b"x"].concat()));
    }
}
