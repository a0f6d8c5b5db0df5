//! The messages between a handle and its queue. Between brokers each is one frame: a line of JSON, then the payload.

use crate::types::{ConsumerOptions, DeleteIf, Outcome, QueueError, Stats};
use bytes::{BufMut as _, Bytes};
use geminga_broker_core::streams::FrameSender;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Sends a message with its payload, which is empty for most kinds. It never waits.
pub(crate) type Sink<T> = Arc<dyn Fn(T, Bytes) + Send + Sync>;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Call {
    Stats,
    Touch,
    Get,
    Purge,
    Delete(DeleteIf),
    /// With the consumer's credit in bytes. The call's id becomes the consumer's.
    Consume(ConsumerOptions, i64),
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
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Delivered {
    pub(crate) index: u64,
    pub(crate) redelivered: bool,
    pub(crate) count: u32,
}

pub(crate) type Answer = Result<(Stats, Option<Delivered>), QueueError>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    Confirm(u64, Result<(), QueueError>),
    Answer(u64, Answer),
    Deliver(u64, Delivered),
    /// The last notice of a link.
    Closed(QueueError),
}

pub(crate) fn remote_sink<T: Serialize>(sender: FrameSender) -> Sink<T> {
    Arc::new(move |message, payload| {
        sender.send_with(|out| {
            serde_json::to_writer((&mut *out).writer(), &message).expect("a message is serializable");
            out.put_u8(b'\n');
            out.put_slice(&payload);
        });
    })
}

pub(crate) fn decode<T: DeserializeOwned>(frame: Bytes) -> Option<(T, Bytes)> {
    let end = frame.iter().position(|byte| *byte == b'\n')?;
    // A slice would keep the whole read buffer allocated for as long as the message is queued.
    Some((serde_json::from_slice(&frame[..end]).ok()?, Bytes::copy_from_slice(&frame[end + 1..])))
}
