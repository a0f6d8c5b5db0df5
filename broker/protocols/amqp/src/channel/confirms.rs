//! Tracks published messages until all their copies are stored, and confirms them in order.

use crate::error::{Exception, ReplyCode};
use crate::metrics::Metrics;
use crate::queue::{PendingConfirm, QueueError};
use crate::wire::Output;
use amq_protocol::protocol::basic::{AMQPMethod, Ack, Nack};
use futures::FutureExt as _;
use std::collections::VecDeque;
use std::task::{Context, Poll};

/// The pending receipts from which a publisher must wait.
const PENDING_MAX: usize = 32 << 10;

#[derive(Default)]
pub(crate) struct Confirms {
    /// The receipts of each message, then `None`.
    pending: VecDeque<Option<PendingConfirm>>,
    /// Whether a copy of the first pending message was refused.
    is_refused: bool,
    /// Why a message was refused for which the client gets no `basic.nack`.
    unreported: Option<QueueError>,
    /// Runs of completed messages: whether they were stored, and their number.
    completed: Vec<(bool, u64)>,
    /// The tag of the last confirmed message; `None` unless the channel is in confirm mode.
    pub(super) last_tag: Option<u64>,
}

impl Confirms {
    pub(super) fn add_copy(&mut self, receipt: PendingConfirm) {
        self.pending.push_back(Some(receipt));
    }

    pub(super) fn end_message(&mut self) {
        self.pending.push_back(None);
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    /// Ready when no message is pending.
    pub(crate) fn poll(&mut self, task: &mut Context<'_>, metrics: &Metrics) -> Poll<()> {
        while let Some(first) = self.pending.front_mut() {
            if let Some(receipt) = first {
                // A queue that was deleted since then needs no copy.
                let result = std::task::ready!(receipt.poll_unpin(task));
                self.is_refused |= !matches!(result, Ok(()) | Err(QueueError::Deleted));
                // Dropping at a length limit is the behaviour that the queue was declared with.
                if let (Err(error @ (QueueError::Refused(_) | QueueError::Unavailable)), None) =
                    (result, self.last_tag)
                {
                    self.unreported = Some(error);
                }
            } else {
                let is_stored = !std::mem::take(&mut self.is_refused);
                match self.completed.last_mut() {
                    Some((same, count)) if *same == is_stored => *count += 1,
                    _ => self.completed.push((is_stored, 1)),
                }
                if !is_stored {
                    metrics.refused.inc();
                }
            }
            self.pending.pop_front();
        }
        Poll::Ready(())
    }

    /// Fails the connection after a refusal, because a publisher without confirms has no other way to learn of it.
    pub(crate) fn check(&mut self) -> Result<(), Exception> {
        self.unreported.take().map_or(Ok(()), |error| {
            Err(ReplyCode::ResourceError.with(format!("a message was not stored: {error}")))
        })
    }

    /// The runs of completed messages, for a client of AMQP 1.0.
    pub(crate) fn take_completed(&mut self) -> impl Iterator<Item = (bool, u64)> {
        self.completed.drain(..)
    }

    /// Confirms the completed messages if the client has asked for that. Returns whether all of them were stored.
    pub(super) fn report(&mut self, channel: u16, out: &mut Output) -> bool {
        let all_stored = self.completed.iter().all(|(is_stored, _)| *is_stored);
        for (is_stored, count) in self.completed.drain(..) {
            let Some(last_tag) = &mut self.last_tag else { break };
            *last_tag += count;
            let delivery_tag = *last_tag;
            let multiple = count > 1;
            if is_stored {
                out.basic(channel, AMQPMethod::Ack(Ack { delivery_tag, multiple }));
            } else {
                out.basic(channel, AMQPMethod::Nack(Nack { delivery_tag, multiple, requeue: false }));
            }
        }
        all_stored
    }
}
