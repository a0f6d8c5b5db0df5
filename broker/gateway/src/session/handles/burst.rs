//! Sends that a connection has received together. They are stored as one entry, which costs far less than an entry each.

use super::channel::Call;
use crate::error::{GatewayError, Result};
use crate::types::Message;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::sync::oneshot;

/// Gives the index of a burst's first message.
type Stored = Shared<BoxFuture<'static, Result<u64>>>;

/// The place of one send in its burst.
pub(super) struct Place {
    stored: Stored,
    messages_before: u64,
}

impl Place {
    pub(super) fn is_first(&self) -> bool {
        self.messages_before == 0
    }

    /// Waits until the burst is durable, and returns the index of the send's first message.
    pub(super) async fn stored(self) -> Result<u64> {
        Ok(self.stored.await? + self.messages_before)
    }
}

/// A burst that further sends can join.
pub(super) struct Burst {
    pub(super) partition: Option<u32>,
    messages: Vec<Message>,
    pub(super) bytes_max: usize,
    bytes: usize,
    call: oneshot::Sender<Result<Call>>,
    stored: Stored,
}

impl Burst {
    pub(super) fn new(partition: Option<u32>, bytes_max: usize) -> Self {
        let (call, queued) = oneshot::channel::<Result<Call>>();
        let stored = async {
            let call = queued.await.map_err(|_| GatewayError::not_ready())??;
            Ok(call.published().await?.index)
        };
        Self { partition, messages: Vec::new(), bytes_max, bytes: 0, call, stored: stored.boxed().shared() }
    }

    /// Only messages with the same key share an entry, because ordered dispatch goes by the entry's key.
    pub(super) fn has_room_for(&self, messages: &[Message]) -> bool {
        let fits = |first: &Message| {
            messages.iter().all(|it| it.key == first.key && it.deliver_at_ms == first.deliver_at_ms)
        };
        self.messages.first().is_some_and(fits) && self.bytes + size(messages) <= self.bytes_max
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    pub(super) fn add(&mut self, messages: impl AsRef<[Message]> + IntoIterator<Item = Message>) -> Place {
        let place = Place { stored: self.stored.clone(), messages_before: self.messages.len() as u64 };
        self.bytes += size(messages.as_ref());
        self.messages.extend(messages);
        place
    }

    /// Passes the messages to `queue`, whose answer then goes to all sends.
    pub(super) fn close(self, queue: impl FnOnce(&[Message]) -> Result<Call>) {
        drop(self.call.send(queue(&self.messages)));
    }
}

fn size(messages: &[Message]) -> usize {
    messages.iter().map(Message::size).sum()
}
