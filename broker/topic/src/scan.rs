//! Reads a topic's log from a background task.

use crate::state::continuation::Resume;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit};
use geminga_common::ids::Position;

/// As large as the largest read-ahead window, so that a scan leaves nothing in the entry cache.
const LIMIT: ReadLimit = ReadLimit { entries: usize::MAX, bytes: 8 << 20 };

/// A sequential read of a range of positions. It skips entries that are trimmed or permanently lost.
pub(crate) struct LogScan {
    topic: Resume<()>,
    next: Position,
    end: Position,
}

impl LogScan {
    pub(crate) fn new(topic: Resume<()>, from: Position, end: Position) -> Self {
        Self { topic, next: from, end }
    }

    /// Like [`Self::next`], without the entries of aborted transactions, and those that are for one subscription.
    pub(crate) async fn next_committed(&mut self) -> Result<Vec<ReadEntry>, TopicError> {
        loop {
            let mut entries = self.next().await?;
            let committed = self.topic.ask(|topic, reply| {
                entries.retain(|entry| {
                    !topic.is_aborted(entry.position) && !topic.context.formats.is_for_another(entry, None)
                });
                reply.send(Ok(entries));
            });
            let committed = committed.await?;
            if !committed.is_empty() || self.next >= self.end {
                return Ok(committed);
            }
        }
    }

    /// The next entries; none at the end of the range.
    pub(crate) async fn next(&mut self) -> Result<Vec<ReadEntry>, TopicError> {
        while self.next < self.end {
            let from = self.next;
            let read = self.topic.ask(move |topic, reply| {
                let outcome = topic.log.read(from, LIMIT, ReadClass::CatchUp);
                topic.after_read(outcome, move |result| reply.send(Ok(result)));
            });
            match read.await? {
                Ok(mut entries) => {
                    let after =
                        |last: &ReadEntry| Position::new(last.position.ledger, last.position.entry.next());
                    self.next = entries.last().map_or(self.end, after);
                    entries.retain(|entry| entry.position < self.end);
                    return Ok(entries);
                }
                Err(ReadError::Trimmed(first)) => self.next = first.max(from),
                Err(ReadError::Lost(first, last)) => self.next = Position::new(first.ledger, last.next()),
                Err(error) => return Err(TopicError::read(&error)),
            }
        }
        Ok(Vec::new())
    }
}
