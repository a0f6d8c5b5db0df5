//! A client's handle for reading a topic by message index.

use crate::batch_types::{LogEntries, LogQuery, ProducerProgress, TimedIndex};
use crate::context::TopicContext;
use crate::conversion;
use crate::handle::TopicHandle;
use crate::indexed::read::{Bookmark, Chunk, Read, locate};
use crate::indexed::{batch_index, bounds, search};
use crate::message::Message;
use crate::state::continuation::Resume;
use crate::state::readers::Published;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Kind;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::{Bounds, Client, Reply, TopicError};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::TopicName;
use std::sync::Arc;
use tokio::sync::watch;

/// Reads one topic for as long as it stays loaded. It keeps no entry from being trimmed.
pub struct LogReader {
    handle: TopicHandle,
    topic: Resume<()>,
    context: Arc<TopicContext>,
    published: watch::Receiver<Published>,
    owner_epoch: u64,
    /// Where the last read started and ended. Any other index needs a search of many reads.
    bookmarks: [Bookmark; 2],
    paused_until: Option<Mono>,
    /// Set if the client may consume. It counts the connection for its tenant.
    consumer: Option<Arc<dyn Client>>,
}

impl LogReader {
    /// Opens a reader. Without a `consumer`, it can only find indexes.
    pub fn open(
        handle: TopicHandle,
        consumer: Option<Arc<dyn Client>>,
    ) -> BoxFuture<'static, Result<Self, TopicError>> {
        Box::pin(async move {
            let topic = handle.resume(Message::Reader);
            let opened = topic.ask(|topic, reply| match topic.log.ledgers().map(|it| it.owner_epoch()) {
                _ if topic.closing => {}
                Some(epoch) => reply.send(Ok((topic.context.clone(), bounds::subscribe(topic), epoch))),
                None => reply.send(Err(TopicError::NotAllowed("the topic is not persistent".to_owned()))),
            });
            // A new reader waits for the debt of earlier ones, or reconnecting would escape the dispatch rates.
            let pause = topic.ask(|topic, reply| {
                let now = topic.mono();
                reply.send(Ok(topic.outflow.charge_reader(&topic.quotas, Amount::default(), now)));
            });
            let (context, published, owner_epoch) = opened.await?;
            let paused_until = pause.await?;
            let Published { bounds, end } = *published.borrow();
            let bookmarks = [(bounds.end, end); 2];
            Ok(Self { handle, topic, context, published, owner_epoch, bookmarks, paused_until, consumer })
        })
    }

    /// The name of the reader's topic.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        self.handle.name()
    }

    /// The epoch under which this broker owns the topic.
    #[must_use]
    pub fn owner_epoch(&self) -> u64 {
        self.owner_epoch
    }

    /// The bounds without a request to the topic, so they may lack the latest appends. `None` once the topic is
    /// unloaded.
    pub fn recent_bounds(&mut self) -> Option<Bounds> {
        self.published.has_changed().ok()?;
        Some(self.published.borrow_and_update().bounds)
    }

    /// Like [`Self::recent_bounds`], but [`Self::changed`] still reports the change.
    #[must_use]
    pub fn peek_bounds(&self) -> Bounds {
        self.published.borrow().bounds
    }

    /// Waits until [`Self::recent_bounds`] has a new result. Cancel-safe.
    pub async fn changed(&mut self) {
        let _changed_or_unloaded = self.published.changed().await;
    }

    /// Like [`Self::changed`], without borrowing the reader or keeping the topic loaded.
    pub fn next_change(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut published = self.published.clone();
        async move {
            let _changed_or_unloaded = published.changed().await;
        }
    }

    /// Waits for matching bounds, without keeping the topic loaded. Returns `false` if it is unloaded first.
    pub fn into_wait(self, matches: impl Fn(Bounds) -> bool + Send) -> impl Future<Output = bool> + Send {
        let mut published = self.published;
        async move { published.wait_for(move |it| matches(it.bounds)).await.is_ok() }
    }

    /// The bounds after all appends and transactions that have been confirmed.
    pub async fn bounds(&self) -> Result<Bounds, TopicError> {
        self.topic.ask(bounds::current).await
    }

    /// The first index that retention keeps now. The bounds can lag behind it until this is called.
    pub async fn first_index(&self) -> Result<u64, TopicError> {
        self.topic.ask(|topic, reply| topic.start_requests.push(reply)).await?;
        Ok(self.bounds().await?.first)
    }

    /// If a dispatch rate is exceeded, the time before which the caller must not read again.
    #[must_use]
    pub fn paused_until(&self) -> Option<Mono> {
        self.paused_until
    }

    /// Reads entries within [`Self::recent_bounds`], converted to the format `kind`. It does not wait for new ones.
    /// Chunks are joined, and entries that cannot be converted are set aside.
    pub async fn read(&mut self, query: LogQuery, kind: Kind) -> Result<LogEntries, TopicError> {
        self.read_as(query, Some(kind)).await
    }

    /// Like [`Self::read`], for the broker's own use: without conversion, and outside the dispatch rates.
    pub async fn read_stored(&mut self, query: LogQuery) -> Result<LogEntries, TopicError> {
        self.read_as(query, None).await
    }

    async fn read_as(&mut self, query: LogQuery, kind: Option<Kind>) -> Result<LogEntries, TopicError> {
        if self.consumer.is_none() {
            return Err(TopicError::Forbidden("the reader was opened only to describe the topic".to_owned()));
        }
        let limit = self.peek_bounds().limit(query.committed_only);
        if query.from >= limit {
            return Ok(LogEntries { entries: Vec::new(), next: query.from });
        }
        let at = match self.bookmarks.iter().rfind(|(index, _)| *index == query.from) {
            Some((_, at)) => *at,
            None => Box::pin(locate(&self.topic, query.from)).await?,
        };
        self.bookmarks[0] = (query.from, at);
        let Chunk { mut entries, origin, mut next, paused_until, may_be_expired, .. } =
            Read { query, at, limit, is_metered: kind.is_some() }.run(&self.topic).await?;
        if may_be_expired && query.from < Box::pin(self.first_index()).await? {
            return Ok(LogEntries { entries: Vec::new(), next: query.from });
        }
        if let Some(kind) = kind.filter(|kind| *kind == NATIVE || conversion::is_needed(&entries, *kind)) {
            let assembler = self.handle.assembler(self.context.clone());
            let whole = Box::pin(assembler.assemble(entries, origin, kind)).await?;
            if !whole.unreadable.is_empty() {
                self.set_aside(whole.unreadable).await?;
            }
            entries = whole.entries;
            next = whole.rest.unwrap_or(next);
        }
        self.bookmarks[1] = next;
        self.paused_until = paused_until;
        Ok(LogEntries { entries, next: next.0 })
    }

    /// Reports entries that the reader cannot decode, each with the reason, and keeps them for an operator.
    pub fn set_aside(&self, entries: Vec<(Position, String)>) -> BoxFuture<'_, Result<(), TopicError>> {
        Box::pin(async move {
            let (reply, kept) = Reply::channel();
            self.handle
                .resume(Message::Subscriptions)
                .run(|subs, topic| crate::subscriptions::set_aside::keep(subs, topic, entries, reply));
            kept.await
        })
    }

    /// Finds the first message whose time is at least `time_ms`, or with `None` the first with the highest time.
    pub async fn index_at(&self, time_ms: Option<u64>) -> Result<Option<TimedIndex>, TopicError> {
        self.topic.ask(batch_index::when_ready).await?;
        search::by_time(&self.context, &self.topic, self.first_index().await?, time_ms).await
    }

    /// The index of the first message that the broker has stored at this time or later, or the end.
    pub async fn index_stored_at(&self, time_ms: u64) -> Result<u64, TopicError> {
        let at = self.topic.ask(move |topic, reply| topic.find_by_time(time_ms, reply)).await?;
        self.topic.ask(move |topic, reply| bounds::index_of(topic, at, reply)).await
    }

    /// The idempotent producers that the topic remembers.
    pub async fn producers(&self) -> Result<Vec<ProducerProgress>, TopicError> {
        self.topic.ask(batch_index::when_ready).await?;
        let known = self.topic.ask(|topic, reply| {
            let first =
                |it: &ProducerProgress| topic.transactions.as_ref()?.of_producer(it.next.producer)?.first;
            let producers = topic.batches.iter().flat_map(|index| index.producers.describe());
            reply.send(Ok(producers.map(|it| (it, first(&it))).collect::<Vec<_>>()));
        });
        let mut producers = Vec::new();
        for (mut producer, first) in known.await? {
            if let Some(at) = first {
                producer.transaction_from =
                    Some(self.topic.ask(move |it, reply| bounds::index_of(it, at, reply)).await?);
            }
            producers.push(producer);
        }
        Ok(producers)
    }

    /// Raises the topic's first index. The caller must check the permission.
    pub async fn truncate(&self, index: u64) -> Result<(), TopicError> {
        let Bounds { first, end, .. } = self.bounds().await?;
        let index = index.min(end);
        if index <= first {
            return Ok(());
        }
        self.handle.index_batches().await?;
        let at = locate(&self.topic, index).await?;
        self.topic.ask(move |topic, reply| batch_index::truncate(topic, (index, at), reply)).await
    }
}
