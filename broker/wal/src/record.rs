//! The metadata records of a write-ahead log, as protobuf. Field numbers are never reused.

pub(crate) use geminga_common::ids::WalId;
use prost::{Enumeration, Message};
use std::ops::Range;

/// The most segments and manifests that an uploader stores before it commits them.
pub(crate) const CHANGE_OBJECTS_MAX: u64 = 64;
/// The most log objects that are sent and not yet acknowledged.
pub(crate) const WINDOW: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
pub(crate) enum State {
    /// The writer may replace the manifest.
    Open = 0,
    /// The floor and the manifest are frozen until a recovery commits.
    Recovering = 1,
    /// The floor is the number of the seal. Only collectors replace the manifest.
    Sealed = 2,
}

/// Names a segment or a manifest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Name {
    #[prost(fixed64, tag = "1")]
    pub(crate) uploader: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
}

impl Name {
    pub(crate) fn plus(self, count: u64) -> Self {
        Self { number: self.number + count, ..self }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct WalRecord {
    #[prost(enumeration = "State", tag = "1")]
    pub(crate) state: i32,
    /// The first log object that is not flushed.
    #[prost(uint64, tag = "2")]
    pub(crate) floor: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) manifest: Name,
    #[prost(uint64, tag = "4")]
    pub(crate) manifest_bytes: u64,
    /// The next name of each uploader that may commit.
    #[prost(message, repeated, tag = "5")]
    pub(crate) uploaders: Vec<Name>,
    /// Counts the changes of the manifest, and orders their garbage.
    #[prost(uint64, tag = "6")]
    pub(crate) version: u64,
    /// The process that writes the log.
    #[prost(string, tag = "7")]
    pub(crate) writer: String,
}

/// The record of an open ledger.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct OpenLedger {
    #[prost(fixed64, tag = "1")]
    pub(crate) wal: u64,
    /// Encoded `LedgerAttributes`.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) attributes: bytes::Bytes,
}

/// Consecutive numbers of one uploader, or of log objects.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Numbers {
    /// 0 for log objects.
    #[prost(fixed64, tag = "1")]
    pub(crate) uploader: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) count: u64,
}

impl Numbers {
    pub(crate) fn of_log(range: Range<u64>) -> Self {
        Self { uploader: 0, first: range.start, count: range.end.saturating_sub(range.start) }
    }

    pub(crate) fn starting_at(name: Name, count: u64) -> Self {
        Self { uploader: name.uploader, first: name.number, count }
    }

    pub(crate) fn names(self) -> impl Iterator<Item = Name> {
        (self.first..self.first + self.count).map(move |number| Name { uploader: self.uploader, number })
    }
}

/// Objects to delete, in the order of the fields. They need not exist.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Garbage {
    #[prost(uint64, tag = "1")]
    pub(crate) not_before_ms: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) manifest: Option<Name>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) uploads: Vec<Numbers>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) logs: Vec<Numbers>,
    /// These may include the committed seal, so seals among them are kept.
    #[prost(message, optional, tag = "5")]
    pub(crate) logs_unless_seals: Option<Numbers>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change() {
        let hex = |bytes: Vec<u8>| bytes.iter().map(|it| format!("{it:02x}")).collect::<String>();
        let name = Name { uploader: 1, number: 2 };
        let logs = Numbers::of_log(3..7);
        let uploaders = vec![name];
        let writer = "b".into();
        let record = WalRecord {
            state: 2,
            floor: 3,
            manifest: name,
            manifest_bytes: 4,
            uploaders,
            version: 5,
            writer,
        };
        assert_eq!(
            hex(record.encode_to_vec()),
            "080210031a0b090100000000000000100220042a0b090100000000000000100230053a0162"
        );
        assert_eq!(
            hex(OpenLedger { wal: 1, attributes: "a".into() }.encode_to_vec()),
            "090100000000000000120161"
        );
        let manifest = Some(name);
        let uploads = vec![Numbers::starting_at(name, 8)];
        let garbage =
            Garbage { not_before_ms: 9, manifest, uploads, logs: vec![logs], logs_unless_seals: Some(logs) };
        assert_eq!(
            hex(garbage.encode_to_vec()),
            "0809120b09010000000000000010021a0d090100000000000000100218082204100318042a0410031804"
        );
    }
}
