//! The state of a topic that a rebuild needs besides its entries. What concerns one ledger is in that ledger's
//! footer. The rest is in *state objects*:
//!
//! | Bytes | Contents |
//! |---|---|
//! | 8 | magic `GMTSTATE` |
//! | 2 | version 1 |
//! | any | [`StateObject`] in Protocol Buffers |
//! | 4 | CRC32C of all earlier bytes |

use super::{FormatError, VERSION};
use bytes::Bytes;
use geminga_common::checksum::crc32c;
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message;

const MAGIC: &[u8] = b"GMTSTATE";

/// What a topic knows about the entries of one ledger.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Derived {
    /// The entries of aborted transactions, encoded as in the cursor log.
    #[prost(bytes = "bytes", tag = "1")]
    pub aborted: Bytes,
    /// The index of record times, encoded as in the cursor log. Empty if they are the entries' timestamps.
    #[prost(bytes = "bytes", tag = "2")]
    pub record_times: Bytes,
    /// Set if the ledger is a compacted view, and not a part of the log.
    #[prost(message, optional, tag = "3")]
    pub view: Option<View>,
}

impl Derived {
    /// Whether there is nothing to restore.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What the topic record says about a compacted view.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct View {
    /// The first entry of the side ledger's footer.
    #[prost(uint64, tag = "1")]
    pub footer: u64,
    /// The view's summary.
    #[prost(bytes = "bytes", tag = "2")]
    pub summary: Bytes,
    /// The message index at the view's horizon.
    #[prost(uint64, tag = "3")]
    pub end_index: u64,
}

/// One ledger in a state object.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LedgerState {
    /// The ledger's id.
    #[prost(uint64, tag = "1")]
    pub ledger: u64,
    /// The state from its footer.
    #[prost(message, required, tag = "2")]
    pub derived: Derived,
    /// The timestamp of its first entry.
    #[prost(uint64, tag = "3")]
    pub first_ms: u64,
    /// The timestamp of its last entry.
    #[prost(uint64, tag = "4")]
    pub last_ms: u64,
    /// Its length.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
}

/// A metadata record of the schema registry.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SchemaRecord {
    /// The part of the key after that of the topic's schemas.
    #[prost(string, tag = "1")]
    pub suffix: String,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// The stored form of a position.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StoredPosition {
    #[prost(uint64, tag = "1")]
    ledger: u64,
    #[prost(uint64, tag = "2")]
    entry: u64,
}

impl From<Position> for StoredPosition {
    fn from(at: Position) -> Self {
        Self { ledger: at.ledger.0, entry: at.entry.0 }
    }
}

impl From<StoredPosition> for Position {
    fn from(at: StoredPosition) -> Self {
        Self::new(LedgerId(at.ledger), EntryId(at.entry))
    }
}

/// Where a topic starts for its readers.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Start {
    /// The first entry that is neither trimmed nor hidden by retention.
    #[prost(message, required, tag = "1")]
    pub log: StoredPosition,
    /// The same for readers of the compacted view.
    #[prost(message, required, tag = "2")]
    pub view: StoredPosition,
    /// The message index at `view`.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The entry of `deleted_index`.
    #[prost(message, required, tag = "4")]
    pub deleted: StoredPosition,
    /// A client has deleted the messages below this index.
    #[prost(uint64, tag = "5")]
    pub deleted_index: u64,
}

/// The contents of a state object. Its key says which fields it uses.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StateObject {
    /// When it was written, in ms since 1970. A rebuild uses the newest.
    #[prost(uint64, tag = "1")]
    pub written_ms: u64,
    /// The records, in the order in which they must be restored.
    #[prost(message, repeated, tag = "2")]
    pub schemas: Vec<SchemaRecord>,
    /// Ledgers, oldest first.
    #[prost(message, repeated, tag = "3")]
    pub ledgers: Vec<LedgerState>,
    /// The start of the log.
    #[prost(message, optional, tag = "4")]
    pub start: Option<Start>,
}

impl StateObject {
    /// Encodes the object.
    #[must_use]
    pub fn seal(&self) -> Bytes {
        let mut bytes = [MAGIC, &VERSION.to_le_bytes(), &self.encode_to_vec()].concat();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes.into()
    }

    /// Decodes an object.
    ///
    /// # Errors
    /// It is corrupt or has an unknown version.
    pub fn open(bytes: &[u8]) -> Result<Self, FormatError> {
        const WHAT: &str = "the state object";
        let (checked, checksum) = bytes.split_last_chunk().ok_or(FormatError::Length(WHAT))?;
        let rest = checked.strip_prefix(MAGIC).ok_or(FormatError::Magic(WHAT))?;
        if crc32c(checked).to_le_bytes() != *checksum {
            return Err(FormatError::Checksum(WHAT));
        }
        let (version, body) = rest.split_first_chunk().ok_or(FormatError::Length(WHAT))?;
        match u16::from_le_bytes(*version) {
            VERSION => {
                Self::decode(body).map_err(|_| FormatError::Inconsistent("the state cannot be decoded"))
            }
            other => Err(FormatError::Version(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_every_change_is_detected() {
        let view = Some(View { footer: 3, summary: "s".into(), end_index: 4 });
        let derived = Derived { aborted: "a".into(), record_times: "t".into(), view };
        let at = |ledger| StoredPosition { ledger, entry: 1 };
        let object = StateObject {
            written_ms: 1,
            schemas: vec![SchemaRecord { suffix: "k".into(), value: "v".into() }],
            ledgers: vec![LedgerState { ledger: 2, derived, first_ms: 5, last_ms: 6, bytes: 7 }],
            start: Some(Start { log: at(2), view: at(3), index: 4, deleted: at(5), deleted_index: 6 }),
        };
        let golden =
            b"GMTSTATE\x01\0\x08\x01\x12\x06\x0a\x01k\x12\x01v\x1a\x19\x08\x02\x12\x0f\x0a\x01a\x12\x01t\
                       \x1a\x07\x08\x03\x12\x01s\x18\x04\x18\x05\x20\x06\x28\x07\
                       \x22\x16\x0a\x04\x08\x02\x10\x01\x12\x04\x08\x03\x10\x01\x18\x04\x22\x04\x08\x05\x10\x01\x28\x06";
        let sealed = object.seal();
        assert_eq!(sealed, [&golden[..], &crc32c(golden).to_le_bytes()].concat());
        assert_eq!(StateObject::open(&sealed), Ok(object));
        for bit in 0..sealed.len() * 8 {
            let mut changed = sealed.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(StateObject::open(&changed).is_err() && StateObject::open(&sealed[..bit / 8]).is_err());
        }
    }
}
