//! The messages between a handle and its queue. Add fields and variants only at the end.

use super::types::{ConsumerOptions, DeleteIf, Outcome, QueueError, QueueSpec, Stats};
use geminga_broker_rpc::{Kind, Opening, Sender, WithBody};
use geminga_broker_rules::quota::Arrival;
use serde::{Deserialize, Serialize};

/// The queue's end of a link. Sending never waits, and within one broker calls the handle's `State::receive` directly.
pub(crate) type Notices = Sender<WithBody<Notice>>;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Call {
    Stats,
    Touch,
    Get,
    Purge,
    Delete(DeleteIf),
    /// With the consumer's credit in bytes. The call's id becomes the consumer's.
    Consume(ConsumerOptions, i64),
    /// Makes the queue read its settings again.
    Reconfigure,
    /// Like `Stats`, with the progress of the consumers. It needs `Level::ACK_PROGRESS`.
    AckProgress,
    /// Like `Stats`, with the room for further messages. It needs `Level::SAFE_DEFAULTS`.
    Room,
}

/// Ids are unique within a handle.
#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Publish(u64),
    Call(u64, Call),
    Credit {
        consumer: u64,
        messages: u32,
        bytes: i64,
    },
    Cancel(u64),
    /// With the message's index.
    Settle(u64, Outcome),
    /// Publishes a message that the storage quota does not refuse. It needs cluster level 8.
    Move(u64),
    /// Takes back a consumer's credit: at once, or when no message is left for it. It needs cluster level 8.
    Drain {
        consumer: u64,
        at_once: bool,
    },
    /// Precedes the settlement of a delivery. The body has annotations for its message. It needs cluster level 8.
    Amend {
        index: u64,
        has_failed: bool,
    },
    /// Like `Publish`, but a full queue only refuses the message, whatever its overflow mode. It needs cluster level 9.
    Offer(u64),
}

impl Command {
    pub(crate) fn arrival(&self) -> Arrival {
        if matches!(self, Self::Move(_)) { Arrival::Moved } else { Arrival::New }
    }
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Delivered {
    pub(crate) index: u64,
    pub(crate) redelivered: bool,
    pub(crate) count: u32,
    #[serde(default)]
    pub(crate) released: u32,
}

pub(crate) type Answer = Result<(Stats, Option<Delivered>), QueueError>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    Confirm(u64, Result<(), QueueError>),
    Answer(u64, Answer),
    Deliver(u64, Delivered),
    /// The last notice of a link.
    Closed(QueueError),
    /// Answers [`Command::Drain`], after the consumer's last delivery.
    Drained(u64),
}

/// Opens a link.
#[derive(Serialize, Deserialize)]
pub(crate) struct Open(pub(crate) QueueSpec);

impl Opening for Open {
    const KIND: Kind = Kind::Queue;
    const KEEPS_PAYLOADS: bool = true;
    type Command = WithBody<Command>;
    type Notice = WithBody<Notice>;
}
