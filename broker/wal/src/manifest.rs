//! A manifest lists the segments of a write-ahead log, and the runs of entries in each. Its body is protobuf.

use crate::format::{self, Kind};
use crate::record::{Name, WalId};
use bytes::Bytes;
use geminga_common::ids::LedgerId;
use prost::Message;

/// Consecutive entries of one ledger in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Run {
    #[prost(uint64, tag = "1")]
    pub(crate) ledger: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) count: u32,
    /// From the start of the object.
    #[prost(uint32, tag = "4")]
    pub(crate) offset: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) length: u32,
}

impl Run {
    pub(crate) fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    pub(crate) fn range(&self) -> std::ops::Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.length)
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Segment {
    #[prost(message, required, tag = "1")]
    pub(crate) name: Name,
    /// 0 if it is never merged. A flush gives its short runs generation 1, and each merge adds one.
    #[prost(uint32, tag = "2")]
    pub(crate) generation: u32,
    /// Sorted by ledger and first entry.
    #[prost(message, repeated, tag = "3")]
    pub(crate) runs: Vec<Run>,
}

impl Segment {
    pub(crate) fn bytes(&self) -> u64 {
        self.runs.last().map_or(0, |it| it.range().end)
    }

    /// The ledger's last run that starts at or before this entry.
    fn run_before(&self, ledger: LedgerId, entry: u64) -> Option<&Run> {
        let after = self.runs.partition_point(|it| (it.ledger, it.first) <= (ledger.0, entry));
        self.runs[..after].last().filter(|it| it.ledger == ledger.0)
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Manifest {
    /// As in the log's record, so that the manifest can be found again after a rollback of the metadata.
    #[prost(uint64, tag = "1")]
    pub(crate) floor: u64,
    /// Oldest first.
    #[prost(message, repeated, tag = "2")]
    pub(crate) segments: Vec<Segment>,
}

impl Manifest {
    pub(crate) fn to_object(&self, wal: WalId, name: Name) -> Vec<Bytes> {
        let body = self.encode_to_vec();
        vec![format::header(Kind::Manifest, wal, name.number, body.len(), &body).into(), body.into()]
    }

    pub(crate) fn from_object(object: &Bytes, wal: WalId, name: Name) -> Option<Self> {
        Self::decode(format::body(object, Kind::Manifest, wal, name.number)?).ok()
    }

    pub(crate) fn find(&self, ledger: LedgerId, entry: u64) -> Option<(Name, Run)> {
        let find =
            |it: &Segment| Some((it.name, *it.run_before(ledger, entry).filter(|run| entry < run.end())?));
        self.segments.iter().find_map(find)
    }

    /// The id after the ledger's last entry.
    pub(crate) fn end(&self, ledger: LedgerId) -> u64 {
        self.segments.iter().filter_map(|it| it.run_before(ledger, u64::MAX)).map(Run::end).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change_and_has_a_checksum() {
        let name = Name { uploader: 1, number: 2 };
        let run = Run { ledger: 3, first: 4, count: 5, offset: 32, length: 6 };
        let manifest =
            Manifest { floor: 7, segments: vec![Segment { name, generation: 1, runs: vec![run] }] };
        let mut object = manifest.to_object(WalId(8), name).concat();
        assert_eq!(
            object.iter().map(|it| format!("{it:02x}")).collect::<String>(),
            concat!(
                "4757414c01040000080000000000000002000000000000001f000000a0d0da2f",
                "0807121b0a0b090100000000000000100210011a0a08031004180520202806"
            )
        );
        assert_eq!(Manifest::from_object(&object.clone().into(), WalId(8), name), Some(manifest));
        *object.last_mut().unwrap() ^= 1;
        assert_eq!(Manifest::from_object(&object.into(), WalId(8), name), None);
    }
}
