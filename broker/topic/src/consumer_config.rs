//! The settings of a work queue, and its reports.

use geminga_bookie_client::entry::Kind;
use geminga_broker_queue::{DeadLetterSink, DeathReason, Policy, Queue, Sink};
use geminga_broker_rules::Client;
use geminga_broker_rules::stored_message::StoredMessage;
use geminga_common::ids::Position;
use std::sync::Arc;

/// The work-queue engine for the messages of topics.
pub type Engine = Queue<Box<dyn Sink<Content = StoredMessage> + Send + Sync>>;

/// How a subscription hands out single messages.
pub struct ConsumerConfig {
    /// The format in which consumers get messages. Entries of other formats are converted.
    pub format: Kind,
    /// Priorities, the time to live, and the limits on length and deliveries.
    pub policy: Policy,
    /// See [`Queue::earlier_ttls`].
    pub earlier_ttls: Vec<(u64, u64)>,
    /// Whether removed messages are reported as [`QueueEvent::DeadLetters`]. Otherwise they are dropped.
    pub dead_letters: bool,
    /// While a message is held or deferred, no other poll gets a later message with its key.
    pub fifo: bool,
    /// With `None`, the queue reads the log itself, and must be the only consumer of its subscription.
    pub sharing: Option<Sharing>,
    /// Receives the queue's reports on the topic's task. It must not block.
    pub on_event: OnEvent,
}

/// The receiver of a queue's reports.
pub type OnEvent = Arc<dyn Fn(QueueEvent) + Send + Sync>;

/// Makes a queue one consumer of its subscription's dispatcher. Filters and pauses then apply, and Pulsar consumers can join.
pub struct Sharing {
    /// Stands for the queue in the stats.
    pub client: Arc<dyn Client>,
    /// Where a non-durable subscription starts. With `None`, a durable one must exist.
    pub start: Option<Position>,
}

/// A report of a work queue.
pub enum QueueEvent {
    /// Each of these stays unacknowledged until [`Queue::dead_letter_stored`] is called with its index.
    DeadLetters(Vec<(u64, StoredMessage, DeathReason)>),
    /// The first unacknowledged position of a non-durable subscription, apart from entries that are not yet due.
    Reached(Position),
    /// The queue has ended, and drops all further requests.
    Closed,
}

impl ConsumerConfig {
    /// A queue without limits that reads the log itself.
    pub fn new(format: Kind, on_event: impl Fn(QueueEvent) + Send + Sync + 'static) -> Self {
        Self {
            format,
            policy: Policy::default(),
            earlier_ttls: Vec::new(),
            dead_letters: false,
            fifo: false,
            sharing: None,
            on_event: Arc::new(on_event),
        }
    }

    /// An empty engine with these settings.
    pub fn engine(&self) -> Engine {
        let mut engine = Engine::new(self.policy, None);
        self.apply_to(&mut engine);
        engine
    }

    /// Changes the policy and the dead-lettering of a running engine, as far as [`Queue::reconfigure`] allows.
    pub fn apply_to(&self, engine: &mut Engine) {
        let on_event = self.on_event.clone();
        let report: DeadLetterSink<_> = Box::new(move |letters| on_event(QueueEvent::DeadLetters(letters)));
        engine.earlier_ttls.clone_from(&self.earlier_ttls);
        engine.reconfigure(self.policy, self.dead_letters.then_some(report));
    }
}
