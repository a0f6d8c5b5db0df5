//! Encodes and decodes the values inside cursor logs and side ledgers: varints, strings and positions.
//! [`crate::cursor::record`] has the byte tables.
//!
//! The input comes from disk and may be corrupt. Decoding never panics, and never allocates for a length that
//! the input does not contain.

use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::BTreeMap;

/// Why an entry of a cursor log cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The entry has a format version that this build does not know.
    #[error("unsupported cursor log entry version {0}")]
    Version(u8),
    /// The entry holds a record of a kind that this build does not know.
    #[error("unsupported cursor log record kind {0}")]
    Kind(u8),
    /// A record ends too early, is too long, or holds an impossible value.
    #[error("cursor log record is corrupt: {0}")]
    Damaged(&'static str),
}

/// A subscription's properties.
pub type Properties = BTreeMap<String, String>;

pub(crate) fn put_varint(out: &mut Vec<u8>, value: u64) {
    prost::encoding::encode_varint(value, out);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(crate) fn put_position(out: &mut Vec<u8>, p: Position) {
    put_varint(out, p.ledger.0);
    put_varint(out, p.entry.0);
}

pub(crate) fn put_properties(out: &mut Vec<u8>, properties: &Properties) {
    put_varint(out, properties.len() as u64);
    for (key, value) in properties {
        put_bytes(out, key.as_bytes());
        put_bytes(out, value.as_bytes());
    }
}

pub(crate) fn put_numbers(out: &mut Vec<u8>, properties: &[(String, u64)]) {
    put_varint(out, properties.len() as u64);
    for (key, value) in properties {
        put_bytes(out, key.as_bytes());
        put_varint(out, *value);
    }
}

/// Decodes the values of a cursor log record one after another from a byte slice.
#[derive(Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

pub(crate) type Decoded<T> = Result<T, DecodeError>;

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> Decoded<u8> {
        Ok(self.take(1)?[0])
    }

    pub(crate) fn take(&mut self, len: usize) -> Decoded<&'a [u8]> {
        let (taken, rest) =
            self.0.split_at_checked(len).ok_or(DecodeError::Damaged("unexpected end of data"))?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn varint(&mut self) -> Decoded<u64> {
        prost::encoding::decode_varint(&mut self.0)
            .map_err(|_| DecodeError::Damaged("number is truncated or exceeds 64 bits"))
    }

    pub(crate) fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let len = self.varint()?;
        self.take(usize::try_from(len).map_err(|_| DecodeError::Damaged("length is too large"))?)
    }

    pub(crate) fn text(&mut self) -> Decoded<String> {
        let text =
            std::str::from_utf8(self.bytes()?).map_err(|_| DecodeError::Damaged("text is not UTF-8"))?;
        Ok(text.to_owned())
    }

    pub(crate) fn position(&mut self) -> Decoded<Position> {
        Ok(Position::new(LedgerId(self.varint()?), EntryId(self.varint()?)))
    }

    pub(crate) fn properties(&mut self) -> Decoded<Properties> {
        let count = self.varint()?;
        (0..count).map(|_| Ok((self.text()?, self.text()?))).collect()
    }

    pub(crate) fn numbers(&mut self) -> Decoded<Vec<(String, u64)>> {
        let count = self.varint()?;
        let mut numbers = Vec::new();
        for _ in 0..count {
            numbers.push((self.text()?, self.varint()?));
        }
        Ok(numbers)
    }
}
