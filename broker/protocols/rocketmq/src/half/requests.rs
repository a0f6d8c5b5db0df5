//! The requests to a coordinator and its responses. Between brokers, each is one frame.

use super::record::{Header, Sequence};
use crate::wire::{Message, Status};
use bytes::Bytes;

#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(crate) enum Operation {
    /// Returns the entry of an open transaction. The topic may be empty.
    Read = 0,
    /// Stores `message` or `entry` under `header`.
    Prepare = 1,
    /// Stores the decision. Returns the entry and its sequence, or neither if the commit is already finished.
    Commit = 2,
    /// Ends a commit whose message was published under `sequence`.
    Finish = 3,
    RollBack = 4,
    /// Lists the transactions of the [checkers](super::checker) in `topics` that `broker` must check now.
    ListDue = 5,
    /// Lists some open transactions of the header's topic. Release 0.2 takes it for `Read`, and finds no transaction.
    ListOpen = 6,
    /// Ends a transaction of a deleted topic, even if its commit has begun.
    Discard = 7,
    /// Lists the topics for which the producer groups in `topics` have checks due.
    ListTopics = 8,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Request {
    /// Matches a response to its request on a stream. Never 0, so that no frame is empty.
    #[prost(uint64, tag = "1")]
    pub(crate) call: u64,
    #[prost(string, tag = "2")]
    pub(crate) namespace: String,
    #[prost(enumeration = "Operation", tag = "3")]
    pub(crate) operation: i32,
    /// Only `Prepare` needs more than the id and the topic.
    #[prost(message, required, tag = "4")]
    pub(crate) header: Header,
    #[prost(message, optional, boxed, tag = "5")]
    pub(crate) message: Option<Box<Message>>,
    /// For `Commit`, a new producer in the chosen partition.
    #[prost(message, required, tag = "6")]
    pub(crate) sequence: Sequence,
    #[prost(string, repeated, tag = "7")]
    pub(crate) topics: Vec<String>,
    /// The id of the asking broker's process.
    #[prost(uint64, tag = "8")]
    pub(crate) broker: u64,
    /// A message in its stored form.
    #[prost(bytes = "bytes", tag = "9")]
    pub(crate) entry: Bytes,
}

impl Request {
    pub(crate) fn new(operation: Operation, topic: &str, id: u64) -> Self {
        let header = Header { id, topic: topic.to_owned(), ..Header::default() };
        Self { operation: operation.into(), header, ..Self::default() }
    }
}

#[derive(prost::Message)]
pub(crate) struct Response {
    #[prost(uint64, tag = "1")]
    pub(crate) call: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) error: Option<Status>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) entry: Bytes,
    #[prost(message, optional, tag = "4")]
    pub(crate) sequence: Option<Sequence>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) due: Vec<Due>,
    /// For `Commit`, the check-backs so far.
    #[prost(uint32, tag = "6")]
    pub(crate) checks: u32,
}

/// A transaction whose check is due.
#[derive(prost::Message)]
pub(crate) struct Due {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    #[prost(uint64, tag = "2")]
    pub(crate) id: u64,
    /// The number of this check, from 1.
    #[prost(uint32, tag = "3")]
    pub(crate) check: u32,
    /// Its commit was interrupted, and must be finished without asking a producer.
    #[prost(bool, tag = "4")]
    pub(crate) is_committed: bool,
    #[prost(string, tag = "5")]
    pub(crate) group: String,
}
