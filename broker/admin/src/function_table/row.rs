//! The stored form of the rows of [`Table::Functions`](geminga_broker_catalog::reserved::Table::Functions).
//!
//! | Key | Value |
//! |---|---|
//! | `s/FUNCTION/KEY` | a value of the function's state |
//! | `p/KIND/NAME/VERSION` | a [package](crate::functions::packages::Package), as JSON |
//! | `w` | the secret with which brokers call the workers |
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | format version: 1 |
//! | 1 | 1 for a counter, else 0 |
//! | 8 | how often the value has been replaced, big-endian |
//! | rest | the value |
//!
//! The cursor log, which holds the rows, has the checksums.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

const FORMAT: u8 = 1;

/// The first bytes of the keys whose rows count against the tenant's storage quota.
pub(super) const CHARGED_KINDS: &[u8] = b"sp";
pub(crate) const PACKAGE_PREFIX: &str = "p/";
pub(crate) const SECRET_KEY: &str = "w";

pub(crate) fn state_prefix(function: &str) -> String {
    format!("s/{function}/")
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) value: Vec<u8>,
    pub(crate) version: u64,
    pub(crate) is_counter: bool,
}

impl Row {
    pub(super) fn encode(&self) -> Bytes {
        [&[FORMAT, self.is_counter.into()][..], &self.version.to_be_bytes(), &self.value].concat().into()
    }

    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        let [FORMAT, kind @ (0 | 1), rest @ ..] = stored else { return None };
        let (version, value) = rest.split_first_chunk()?;
        Some(Self { value: value.to_vec(), version: u64::from_be_bytes(*version), is_counter: *kind == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_fixed() {
        let row = Row { value: b"ab".to_vec(), version: 3, is_counter: true };
        let stored = b"\x01\x01\0\0\0\0\0\0\0\x03ab";
        assert_eq!(row.encode(), stored[..]);
        assert_eq!(Row::decode(stored), Some(row));
        assert_eq!(Row::decode(&stored[..9]), None);
        assert_eq!(Row::decode(b"\x02\x01\0\0\0\0\0\0\0\x03ab"), None);
    }
}
