//! The messages between a handle and the owner of a partition.
//!
//! Within a broker they are passed as values. Between brokers each is one frame: a line of JSON, then each payload
//! after its length as a big-endian `u32`. The owner trusts the handle's broker to have authorized the client.

use crate::entry::Entry;
use crate::error::{LeaseError, Result};
use crate::types::{Delivery, Poll, Properties, Published, Receipt, SubscribeOptions, TopicStats};
use bytes::{Buf as _, BufMut as _, Bytes};
use futures::future::BoxFuture;
use geminga_broker_core::streams::FrameSender;
use geminga_broker_core::topic::{Client, Start};
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Sends a message without waiting. Dropping the sink of commands ends the link.
pub(crate) type Sink<T> = Box<dyn Fn(T) + Send + Sync>;

/// A client as the stats show it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    #[serde(skip)]
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) version: String,
}

impl Client for Origin {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> &str {
        &self.address
    }

    fn version(&self) -> &str {
        &self.version
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }
}

/// Whether a link creates its missing topic and subscription.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Creation {
    Never,
    ByPolicy,
    Always,
}

/// The first message of a link.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Open {
    pub(crate) topic: TopicName,
    /// The number that receipts carry.
    pub(crate) partition: u32,
    pub(crate) origin: Origin,
    pub(crate) creation: Creation,
    pub(crate) role: Role,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Role {
    Publish { keeps_unclaimed: bool },
    Consume(Consume),
    Administer,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Consume {
    pub(crate) options: SubscribeOptions,
    /// The link stays open without requests, and ends permanently when the subscription is deleted.
    pub(crate) is_standing: bool,
    /// Where a non-durable subscription continues after a move.
    pub(crate) resume_at: Option<Position>,
}

/// A request may arrive again on the handle's next link.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered once the link is open.
    Ping,
    Publish(Entry),
    Lease(LeaseRequest),
    Admin(AdminCall),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum LeaseRequest {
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
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum AdminCall {
    Stats,
    Create(SubscriptionName, Start),
    Delete(SubscriptionName),
    Empty(SubscriptionName),
    SetPaused(SubscriptionName, bool),
    Properties(SubscriptionName),
    CancelDelayed(Position, (String, String)),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Published(Published),
    Deliveries(Vec<Delivery>),
    Stats(TopicStats),
    Properties(Properties),
    Cancelled(bool),
}

impl Response {
    pub(crate) fn into_deliveries(self) -> Vec<Delivery> {
        if let Self::Deliveries(deliveries) = self { deliveries } else { Vec::new() }
    }
}

/// A request with its id, which is unique within the handle.
pub(crate) type Command = (u64, Request);

#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    Answer(u64, Result<Response>),
    ResumeAt(Position),
    /// The last notice of a link.
    Closed(LeaseError),
}

/// The owner's end of a link. Requests in progress share it, so the link closes only after their answers.
pub(crate) struct Outlet {
    pub(crate) notices: Sink<Notice>,
    reason: OnceLock<LeaseError>,
}

impl Outlet {
    pub(crate) fn new(notices: Sink<Notice>) -> Arc<Self> {
        Arc::new(Self { notices, reason: OnceLock::new() })
    }

    pub(crate) fn answer(&self, id: u64, result: Result<Response>) {
        (self.notices)(Notice::Answer(id, result));
    }

    /// Sets the reason with which the link will close. Without one, the handle tries again.
    pub(crate) fn fail(&self, reason: LeaseError) {
        self.reason.get_or_init(|| reason);
    }
}

impl Drop for Outlet {
    fn drop(&mut self) {
        (self.notices)(Notice::Closed(self.reason.take().unwrap_or_else(LeaseError::not_ready)));
    }
}

/// A message whose payloads stay out of its JSON.
pub(crate) trait Frame: Serialize + DeserializeOwned {
    fn payloads(&mut self) -> Vec<&mut Bytes>;

    fn sink(sender: FrameSender) -> Sink<Self> {
        Box::new(move |mut message: Self| {
            sender.send_with(|out| {
                serde_json::to_writer((&mut *out).writer(), &message).expect("a message is serializable");
                out.put_u8(b'\n');
                for payload in message.payloads() {
                    out.put_u32(payload.len() as u32);
                    out.put_slice(payload);
                }
            });
        })
    }

    fn decode(frame: Bytes) -> Option<Self> {
        let end = frame.iter().position(|byte| *byte == b'\n')?;
        let (mut message, mut rest): (Self, _) =
            (serde_json::from_slice(&frame[..end]).ok()?, &frame[end + 1..]);
        for payload in message.payloads() {
            let length = rest.try_get_u32().ok()? as usize;
            // A slice would keep the whole read buffer allocated while the entry is cached.
            *payload = Bytes::copy_from_slice(rest.split_off(..length)?);
        }
        Some(message)
    }
}

impl Frame for Command {
    fn payloads(&mut self) -> Vec<&mut Bytes> {
        if let Request::Publish(entry) = &mut self.1 { vec![&mut entry.bytes] } else { Vec::new() }
    }
}

impl Frame for Notice {
    fn payloads(&mut self) -> Vec<&mut Bytes> {
        let Self::Answer(_, Ok(Response::Deliveries(deliveries))) = self else { return Vec::new() };
        deliveries.iter_mut().map(|delivery| &mut delivery.message.payload).collect()
    }
}
