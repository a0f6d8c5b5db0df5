//! The messages between a broker and the owner of a partition. A stream starts with an [`Opening`] in JSON.
//!
//! | Stream | Frame to the owner | Frame from the owner |
//! |---|---|---|
//! | appends, pipelined | an [`Append`] | its number, then a `LogError` in JSON if it was refused |
//! | requests, one at a time | a [`Request`] in JSON | a [`Response`] in Protocol Buffers |
//!
//! The owner closes the stream after an error that calls for a retry.

use super::layout::PartitionId;
use super::types::{Hold, Outcome, Stored};
use crate::format::decode_all;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The size at which a response is complete.
pub(super) const RESPONSE_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum Opening {
    Appends(PartitionId),
    Requests(PartitionId),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    End,
    Read {
        from: u64,
    },
    Fetch {
        indexes: Vec<u64>,
    },
    /// `stamp` is the shard's epoch and a counter. It orders the requests of one shard.
    Hold {
        shard: u32,
        stamp: (u64, u64),
        hold: Hold,
    },
    Retained {
        filter: String,
        after: Option<String>,
    },
}

#[derive(Clone, prost::Message)]
pub(super) struct IndexedEntry {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) entry: Bytes,
}

#[derive(prost::Message)]
pub(super) struct Response {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<IndexedEntry>,
    /// The index at which to continue, or the end. It is always encoded, because a frame must not be empty.
    #[prost(uint64, required, tag = "2")]
    pub(super) next: u64,
    /// The name after which the next page of retained messages starts.
    #[prost(string, optional, tag = "3")]
    pub(super) resume: Option<String>,
    /// For a fetch without indexes, the time of arrival before which messages have expired.
    #[prost(uint64, tag = "4")]
    pub(super) expired_ms: u64,
}

impl Response {
    pub(super) fn at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    /// Decodes the messages whose index is wanted.
    pub(super) fn messages(&self, is_wanted: impl Fn(u64) -> bool) -> Vec<Arc<Stored>> {
        let mut messages = Vec::with_capacity(self.entries.len());
        for IndexedEntry { index, entry } in &self.entries {
            let Some(decoded) = decode_all(entry) else {
                tracing::error!(index, "skipped a malformed MQTT entry");
                continue;
            };
            let all =
                decoded.into_iter().map(|(nth, message)| Stored { index: index + u64::from(nth), message });
            messages.extend(all.filter(|stored| is_wanted(stored.index)).map(Arc::new));
        }
        messages
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data is serializable")
}

/// One entry of a writer. Its frame has the fields in this order, big endian.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Append {
    pub(super) number: u64,
    /// The shard of the publisher's session, and the epoch of that shard's owner.
    pub(super) shard: (u32, u64),
    pub(super) entry: Bytes,
}

impl Append {
    pub(super) fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.number);
        out.put_u32(self.shard.0);
        out.put_u64(self.shard.1);
        out.put_slice(&self.entry);
    }

    pub(super) fn parse(mut frame: Bytes) -> Option<Self> {
        let number = frame.try_get_u64().ok()?;
        Some(Self { number, shard: (frame.try_get_u32().ok()?, frame.try_get_u64().ok()?), entry: frame })
    }
}

pub(super) fn put_outcome(out: &mut BytesMut, number: u64, outcome: &Outcome) {
    out.put_u64(number);
    if let Err(error) = outcome {
        out.put_slice(&to_json(error));
    }
}

pub(super) fn parse_outcome(mut frame: Bytes) -> Option<(u64, Outcome)> {
    let number = frame.try_get_u64().ok()?;
    Some((number, if frame.is_empty() { Ok(()) } else { Err(serde_json::from_slice(&frame).ok()?) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::LogError;

    #[test]
    fn frames_are_parsed_as_they_were_written() {
        let (append, mut out) = (Append { number: 1, shard: (2, 3), entry: "e".into() }, BytesMut::new());
        append.put(&mut out);
        let frame = out.split().freeze();
        assert!((0..20).all(|length| Append::parse(frame.slice(..length)).is_none()));
        assert_eq!(Append::parse(frame), Some(append));
        for outcome in [Ok(()), Err(LogError::Refused("why".to_owned()))] {
            put_outcome(&mut out, 7, &outcome);
            assert_eq!(parse_outcome(out.split().freeze()), Some((7, outcome)));
        }
    }
}
