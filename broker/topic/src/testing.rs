//! Test support: a client that records what a topic sends to it, and access to the parts of a topic.
#![allow(clippy::unwrap_used, missing_docs)] // test support

use crate::expiry_rule::Rule;
use crate::handle::TopicHandle;
use crate::message::Message;
use crate::request::{ConsumerSpec, ProducerSpec};
use crate::retention::expired::find;
use crate::sink::{
    Activation, ConsumerClosed, ConsumerSink, DeliveredEntry, DeliveryInfo, NewOwner, ProducerSink,
    SequenceIds, Wake,
};
use crate::state::continuation::Resume;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_rules::{Client, TopicError};
use geminga_common::ids::{LedgerId, Position};
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::Notify;

/// A call that the topic made to a test producer or consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Receipt(u64, Position),
    Duplicate(u64),
    SendFailed(u64),
    Activated(Option<u64>),
    ProducerClosed(TopicError),
    /// A delivered entry: its position, payload and redelivery count.
    Entry(Position, Bytes, u32),
    Active(bool),
    EndOfTopic,
    ConsumerClosed(ConsumerClosed),
    /// The topic has moved to the broker with this id.
    Moved(String),
}

/// A client that is always alive and writable, and that records its events in order.
pub struct Recorder {
    id: u64,
    events: Mutex<VecDeque<Event>>,
    recorded: Notify,
}

impl Recorder {
    #[must_use]
    pub fn new() -> Arc<Self> {
        static IDS: AtomicU64 = AtomicU64::new(1 << 32);
        Arc::new(Self { id: IDS.fetch_add(1, SeqCst), events: Mutex::default(), recorded: Notify::new() })
    }

    #[must_use]
    pub fn producer_spec(self: &Arc<Self>) -> ProducerSpec {
        ProducerSpec::new(self.clone(), self.clone())
    }

    #[must_use]
    pub fn consumer_spec(self: &Arc<Self>, subscription: &str) -> ConsumerSpec {
        ConsumerSpec::new(self.clone(), self.clone(), SubscriptionName::parse(subscription).unwrap())
    }

    /// Waits for the next event, and panics if none comes.
    pub async fn next(&self) -> Event {
        tokio::time::timeout(Duration::from_secs(20), self.wait()).await.expect("an event")
    }

    /// Waits for the next event without a time limit.
    pub async fn wait(&self) -> Event {
        loop {
            if let Some(event) = self.events.lock().pop_front() {
                return event;
            }
            self.recorded.notified().await;
        }
    }

    /// Removes and returns the events so far.
    pub fn take_events(&self) -> Vec<Event> {
        self.events.lock().drain(..).collect()
    }

    fn record(&self, events: impl IntoIterator<Item = Event>) {
        self.events.lock().extend(events);
        self.recorded.notify_one();
    }
}

impl Client for Recorder {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> &str {
        "test"
    }

    fn version(&self) -> &str {
        "test"
    }

    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }
}

impl ProducerSink for Recorder {
    fn receipts(&self, first: Position, sends: &[SequenceIds]) {
        let positions =
            std::iter::successors(Some(first), |at| Some(Position::new(at.ledger, at.entry.next())));
        self.record(sends.iter().zip(positions).map(|(ids, at)| Event::Receipt(ids.first, at)));
    }

    fn duplicates(&self, sends: &[SequenceIds]) {
        self.record(sends.iter().map(|ids| Event::Duplicate(ids.first)));
    }

    fn failed(&self, sends: &[SequenceIds], _: &str) {
        self.record(sends.iter().map(|ids| Event::SendFailed(ids.first)));
    }

    fn activated(&self, activation: Activation) {
        self.record([Event::Activated(activation.topic_epoch)]);
    }

    fn closed(&self, reason: &TopicError) {
        self.record([Event::ProducerClosed(reason.clone())]);
    }

    fn moved(&self, owner: &NewOwner) {
        self.record([Event::Moved(owner.member.id.clone())]);
    }
}

impl ConsumerSink for Recorder {
    fn deliver(&self, _: DeliveryInfo, entries: &mut dyn Iterator<Item = DeliveredEntry<'_>>) {
        self.record(
            entries.map(|entry| Event::Entry(entry.position, entry.payload.clone(), entry.redelivery_count)),
        );
    }

    fn is_writable_or_wait(&self, _: usize, _: &dyn Fn() -> Wake) -> bool {
        true
    }

    fn is_full(&self, _: bool) -> bool {
        false
    }

    fn active_changed(&self, active: bool) {
        self.record([Event::Active(active)]);
    }

    fn end_of_topic(&self) {
        self.record([Event::EndOfTopic]);
    }

    fn closed(&self, reason: ConsumerClosed) {
        self.record([Event::ConsumerClosed(reason)]);
    }

    fn moved(&self, owner: &NewOwner) {
        self.record([Event::Moved(owner.member.id.clone())]);
    }
}

/// Whether a ledger still has its copy on the bookies.
pub async fn is_on_bookies(topic: &TopicHandle, ledger: LedgerId) -> bool {
    let state = topic.resume(Message::State);
    state
        .ask(move |topic, reply| reply.send(Ok(topic.log.ledgers().unwrap().bookie_reader(ledger).is_some())))
        .await
        .unwrap()
}

/// Acts as if the topic had been truncated up to a position.
pub fn set_truncated(topic: &TopicHandle, to: Position) {
    topic.resume(Message::Retention).run(move |retention, _| retention.set_truncated(to));
}

/// Searches for the end of the expired entries, up to `last`, and drops the search's request with the number `failing`.
pub async fn find_expired(
    topic: &TopicHandle,
    last: Position,
    failing: u64,
) -> Result<(Position, u64), TopicError> {
    let rule = Rule { before_ms: Some(u64::MAX), bytes: Some(1), covers_view: true };
    let state = topic.resume(Message::State);
    let steps = AtomicU64::new(0);
    let unreliable = Resume::<()>::new(move |step| {
        if steps.fetch_add(1, SeqCst) != failing {
            state.try_run(step);
        }
    });
    find(unreliable, rule, last).await.map(|it| (it.position, it.index))
}
