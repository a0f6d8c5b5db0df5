//! The messages between a handle and the owner of a partition.
//!
//! Their order gives fields and variants their numbers between brokers, so add new ones at the end.

use crate::entry::Entry;
use crate::error::{GatewayError, Result};
use crate::types::{Delivery, Fetch, Fetched, Poll, Published, Receipt, SubscribeOptions, TopicStats};
use bytes::Bytes;
use geminga_broker_rpc::{Kind, Message, Opening};
use geminga_broker_topic::Start;
use geminga_broker_topic::properties::Properties;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Sends a message without waiting.
pub(crate) type Sink<T> = Box<dyn Fn(T) + Send + Sync>;

/// A client as the stats show it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) address: String,
    pub(crate) version: String,
}

/// Whether a link creates its missing topic and subscription.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Creation {
    Never,
    ByPolicy,
    Always,
}

/// The first message of a link.
#[derive(Clone, Serialize, Deserialize)]
pub struct Open {
    pub(crate) topic: TopicName,
    /// The number that receipts carry.
    pub(crate) partition: u32,
    pub(crate) origin: Origin,
    pub(crate) creation: Creation,
    pub(crate) role: Role,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Role {
    Publish {
        keeps_unclaimed: bool,
        /// The storage quota does not refuse its messages.
        #[serde(default)]
        is_mover: bool,
    },
    Consume(Consume),
    Administer,
    /// Reads by index for a subscription, or with `None` only finds indexes.
    Read(Option<SubscriptionName>),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Consume {
    pub(crate) options: SubscribeOptions,
    /// The link stays open without requests, and ends permanently when the subscription is deleted.
    pub(crate) is_standing: bool,
    /// Where a non-durable subscription continues after a move.
    pub(crate) resume_at: Option<Position>,
}

/// A request may arrive again on the handle's next link.
#[derive(Clone, Serialize, Deserialize)]
pub enum Request {
    /// Answered once the link is open.
    Ping,
    Publish(Entry),
    Lease(LeaseRequest),
    Admin(AdminCall),
    Read(ReadRequest),
}

#[derive(Clone, Serialize, Deserialize)]
pub enum ReadRequest {
    Fetch(Fetch),
    Bounds,
    IndexAt(u64),
    Cursor(CursorRequest),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum CursorRequest {
    Committed,
    StartAt(u64),
    Commit(u64),
    /// A commit that is ignored if it is behind the subscription.
    Advance(u64),
}

#[derive(Clone, Serialize, Deserialize)]
pub enum LeaseRequest {
    Poll(Poll),
    /// Ends the wait of the poll with the same id. It has no answer of its own.
    Cancel,
    Ack {
        receipt: Receipt,
        durably: bool,
    },
    Extend(Receipt, Duration),
    Release(Receipt, Duration),
    /// Ends leases that no client has seen, without counting an attempt.
    Return(Vec<Receipt>),
    Fetch(Receipt),
    /// Acknowledges without waiting for a write.
    AckAll(Vec<Receipt>),
}

#[derive(Clone, Serialize, Deserialize)]
pub enum AdminCall {
    Stats,
    Create(SubscriptionName, Start),
    Delete(SubscriptionName),
    Empty(SubscriptionName),
    SetPaused(SubscriptionName, bool),
    Properties(SubscriptionName),
    CancelDelayed(Position, (String, String)),
}

#[derive(Serialize, Deserialize)]
pub enum Response {
    Done,
    Published(Published),
    Deliveries(Vec<Delivery>),
    Stats(TopicStats),
    Properties(Properties),
    Cancelled(bool),
    Fetched(Fetched),
    Number(Option<u64>),
}

impl Response {
    pub(crate) fn into_deliveries(self) -> Vec<Delivery> {
        if let Self::Deliveries(deliveries) = self { deliveries } else { Vec::new() }
    }
}

/// A request with its id, which is unique within the handle.
pub(crate) type Command = (u64, Request);

#[derive(Serialize, Deserialize)]
pub enum Notice {
    Answer(u64, Result<Response>),
    ResumeAt(Position),
    /// The last notice of a link.
    Closed(GatewayError),
}

/// The owner's end of a link. Requests in progress share it, so the link closes only after their answers.
pub(crate) struct Outlet {
    pub(crate) notices: Sink<Notice>,
    reason: OnceLock<GatewayError>,
}

impl Outlet {
    pub(crate) fn new(notices: Sink<Notice>) -> Arc<Self> {
        Arc::new(Self { notices, reason: OnceLock::new() })
    }

    pub(crate) fn answer(&self, id: u64, result: Result<Response>) {
        (self.notices)(Notice::Answer(id, result));
    }

    /// Sets the reason with which the link will close. Without one, the handle tries again.
    pub(crate) fn fail(&self, reason: GatewayError) {
        self.reason.get_or_init(|| reason);
    }
}

impl Drop for Outlet {
    fn drop(&mut self) {
        (self.notices)(Notice::Closed(self.reason.take().unwrap_or_else(GatewayError::not_ready)));
    }
}

impl Opening for Open {
    const KIND: Kind = Kind::Lease;
    const KEEPS_PAYLOADS: bool = true;
    type Command = Command;
    type Notice = Notice;
}

impl Message for Request {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Self::Publish(entry) = self {
            visit(&mut entry.bytes);
        }
    }
}

impl Message for Notice {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Self::Answer(
            _,
            Ok(Response::Deliveries(deliveries) | Response::Fetched(Fetched { deliveries, .. })),
        ) = self
        {
            deliveries.iter_mut().for_each(|delivery| visit(&mut delivery.message.payload));
        }
    }
}

#[cfg(test)]
mod tests;
