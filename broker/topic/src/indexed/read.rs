//! One read by message index, from the log or from the compacted view.

use crate::batch_types::LogQuery;
use crate::compacted_view::ViewReader;
use crate::conversion::Origin;
use crate::expiry_rule::Rule;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::throttle::Throttle;
use futures::future::BoxFuture;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit, ReadOutcome};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;

/// The most entries of one read. Each costs the topic's task some time.
const ENTRIES_MAX: usize = 4096;

/// A message index, and a position at or before its entry.
pub(crate) type Bookmark = (u64, Position);

#[derive(Clone, Copy)]
pub(crate) struct Read {
    pub(crate) query: LogQuery,
    /// A position at or before the first entry.
    pub(crate) at: Position,
    /// The index at which the read stops.
    pub(crate) limit: u64,
    /// Whether the dispatch rates apply.
    pub(crate) is_metered: bool,
}

pub(crate) struct Chunk {
    pub(crate) entries: Vec<ReadEntry>,
    pub(crate) origin: Origin,
    pub(crate) next: Bookmark,
    /// A dispatch rate is exceeded until then.
    pub(crate) paused_until: Option<Mono>,
    /// Retention may have to hide the first entry.
    pub(crate) may_be_expired: bool,
    /// Entries before the first were lost or compacted away.
    pub(crate) follows_gap: bool,
}

enum Step {
    Done(Chunk),
    /// Read this view, below this position.
    View(Box<ViewReader>, Position),
    Repeat(Position),
    /// Continue here, after lost entries.
    Skip(Position),
}

/// Finds the entry that holds a message index, or else the next entry.
pub(crate) async fn locate(topic: &Resume<()>, index: u64) -> Result<Position, TopicError> {
    let in_log = topic.ask(move |topic, reply| {
        let stored = topic.log.ledgers().map_or(0..0, |ledgers| ledgers.stored_indexes());
        let end = topic.log.end();
        if index <= stored.start {
            reply
                .send(Ok((topic.log.first_position(), topic.view_reader().filter(|_| index < stored.start))));
        } else if index >= stored.end {
            reply.send(Ok((end, None)));
        } else {
            let found = move |at: Option<Position>| (at.unwrap_or(end), None);
            topic.find_by_index(index, Reply::new(move |at| reply.send(at.map(found))));
        }
    });
    let (at, view) = in_log.await?;
    let Some(view) = view else { return Ok(at) };
    let earlier = view.find_by_index(index).await.map_err(|error| TopicError::storage(&error))?;
    Ok(earlier.map_or(at, |earlier| earlier.min(at)))
}

/// Whether Kafka's rules have made the topic's view, so that it replaces the original entries for Kafka's clients.
pub(super) fn has_timed_view(topic: &TopicState) -> bool {
    topic.compacted.as_ref().is_some_and(|view| view.summary.times.horizon_ms.is_some())
}

/// The position below which reads use the compacted view, if there is one.
pub(super) fn view_end(topic: &TopicState, is_preferred: bool) -> Option<Position> {
    let horizon = topic.compacted.as_ref()?.summary.horizon;
    let first = topic.positions(false).first();
    Some(if is_preferred { horizon.max(first) } else { first })
}

impl Read {
    pub(crate) async fn run(mut self, state: &Resume<()>) -> Result<Chunk, TopicError> {
        let mut follows_gap = false;
        loop {
            let (reply, step) = Reply::channel();
            let resume = state.clone();
            state.run(move |(), topic| self.start(topic, resume, reply));
            self.at = match step.await? {
                Step::Done(chunk) => return Ok(Chunk { follows_gap, ..chunk }),
                Step::Repeat(at) => at,
                Step::Skip(at) => {
                    follows_gap = true;
                    at
                }
                Step::View(view, until) => match self.read_view(&view, until).await? {
                    entries if entries.is_empty() => {
                        follows_gap = true;
                        until
                    }
                    entries => {
                        let (reply, chunk) = Reply::channel();
                        state.run(move |(), topic| {
                            reply.send(Ok(self.finish(topic, entries, Origin::CompactedView)))
                        });
                        return chunk.await;
                    }
                },
            };
        }
    }

    fn read_view<'a>(
        &'a self,
        view: &'a ViewReader,
        until: Position,
    ) -> BoxFuture<'a, Result<Vec<ReadEntry>, TopicError>> {
        Box::pin(async move {
            let block = view.read(self.at).await.map_err(|error| TopicError::storage(&error))?;
            let limit = ReadLimit { entries: ENTRIES_MAX, bytes: self.query.bytes_max };
            Ok(limit.take(block.iter().map(|entry| &entry.read).filter(|entry| entry.position < until)))
        })
    }

    fn start(self, topic: &mut TopicState, resume: Resume<()>, reply: Reply<Step>) {
        if self.query.from < super::bounds::known(topic).first {
            // The reader learns of the trim from the bounds.
            let entries = Vec::new();
            let next = (self.query.from, self.at);
            let chunk = Chunk {
                entries,
                origin: Origin::Log,
                next,
                paused_until: None,
                may_be_expired: false,
                follows_gap: false,
            };
            return reply.send(Ok(Step::Done(chunk)));
        }
        let is_preferred = self.query.prefers_compacted || (self.is_metered && has_timed_view(topic));
        if let Some(until) = view_end(topic, is_preferred).filter(|until| self.at < *until) {
            let view = topic.view_reader().ok_or(TopicError::NotReady);
            return reply.send(view.map(|view| Step::View(Box::new(view), until)));
        }
        let limit = ReadLimit { entries: ENTRIES_MAX, bytes: self.query.bytes_max };
        match topic.log.read(self.at, limit, ReadClass::Tail) {
            ReadOutcome::Ready(entries) => reply.send(self.log_read(topic, Ok(entries))),
            outcome => topic.after_read(outcome, move |read| {
                resume.run(move |(), topic| reply.send(self.log_read(topic, read)));
            }),
        }
    }

    fn log_read(
        self,
        topic: &mut TopicState,
        read: Result<Vec<ReadEntry>, ReadError>,
    ) -> Result<Step, TopicError> {
        // The topic no longer knows which of its trimmed entries were aborted.
        let is_trimmed = |first: &ReadEntry| first.position < topic.log.first_position();
        match read {
            Ok(entries) if !entries.first().is_some_and(is_trimmed) => {
                Ok(Step::Done(self.finish(topic, entries, Origin::Log)))
            }
            Ok(_) | Err(ReadError::Trimmed(_)) => Ok(Step::Repeat(self.at)),
            Err(ReadError::Lost(first, last)) => Ok(Step::Skip(Position::new(first.ledger, last.next()))),
            Err(error) => Err(TopicError::read(&error)),
        }
    }

    /// Selects the entries to return, and charges them to the dispatch rates.
    fn finish(self, topic: &mut TopicState, mut entries: Vec<ReadEntry>, origin: Origin) -> Chunk {
        let skips_aborted = self.query.committed_only && origin == Origin::Log;
        entries.truncate(entries.partition_point(|entry| entry.indexes().start < self.limit));
        if self.is_metered {
            let mut outer = topic.outflow.limits(&topic.quotas);
            entries.truncate(
                Throttle::default().allowed_entries(&mut outer, &entries, || topic.context.clock.mono()),
            );
        }
        let after = |last: &ReadEntry| (last.indexes().end.max(self.query.from), last.after());
        let next = entries.last().map_or((self.limit, self.at), after);
        entries.retain(|it| {
            it.indexes().end > self.query.from && !(skips_aborted && topic.is_aborted(it.position))
        });
        if self.is_metered || self.query.committed_only {
            entries.retain(|entry| !topic.context.formats.is_for_another(entry, None));
        }
        let amount = Amount {
            messages: entries.iter().map(|read| u64::from(read.entry.header.messages)).sum(),
            bytes: entries.iter().map(|read| read.entry.payload.len() as u64).sum(),
        };
        let paused_until = self
            .is_metered
            .then(|| topic.outflow.charge_reader(&topic.quotas, amount, topic.context.clock.mono()))
            .flatten();
        let first = entries.first().filter(|_| self.is_metered);
        let may_be_expired =
            first.is_some_and(|first| Rule::of(topic).is_some_and(|it| it.may_hide(topic, first)));
        Chunk { entries, origin, next, paused_until, may_be_expired, follows_gap: false }
    }
}
