//! The inputs and outputs of the engine. Times are milliseconds since 1970.

use std::collections::BTreeSet;

/// The deadline of a delivery that has none.
pub const NEVER: u64 = u64::MAX;
/// The holder of restored deliveries.
pub const EARLIER_HOLDER: u64 = u64::MAX;
/// The number of consecutive indexes whose records are stored together.
pub const PAGE_INDEXES: u64 = 256;

/// The rules of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    /// How priorities order the messages.
    pub priorities: Priorities,
    /// The longest time to live, which may be [`NEVER`]. With `None`, not even a message's own applies.
    pub ttl_ms: Option<u64>,
    /// The most ready messages.
    pub max_length: Option<u64>,
    /// The most bytes of ready messages.
    pub max_bytes: Option<u64>,
    /// Whether messages leave at the head while one of these limits is exceeded.
    pub drops_head: bool,
    /// A message is dead-lettered when this attempt or a later one fails.
    pub max_deliveries: Option<u32>,
    /// While clients hold this many messages, no further consumer or poll gets any.
    pub max_held: Option<u64>,
    /// Whether only the oldest consumer gets messages.
    pub single_active: bool,
    /// With `single_active`, a consumer of a higher priority takes over once no message is held.
    pub activates_by_priority: bool,
}

impl Policy {
    /// The time to live and the limits on length and bytes. Only these can remove a message that waits.
    #[must_use]
    pub fn limits(&self) -> [u64; 3] {
        [self.ttl_ms, self.max_length, self.max_bytes].map(|limit| limit.unwrap_or(u64::MAX))
    }
}

/// The counts of a queue that has closed, and the conditions under which it would report them again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClosedCounts {
    /// See [`Stats::ready`].
    pub ready: u64,
    /// See [`Stats::deferred`].
    pub deferred: u64,
    /// The next expiry or delivery time, or [`NEVER`].
    pub until_ms: u64,
    /// Its [`Policy::limits`].
    pub limits: [u64; 3],
}

/// How priorities order a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Priorities {
    /// They have no effect.
    #[default]
    Ignored,
    /// Higher priorities come first, up to this one.
    Strict(u8),
    /// Messages of at least this priority overtake the others, except in every third delivery.
    Weighted(u8),
}

/// The attributes of a message that its queue uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes {
    /// When it was published.
    pub arrival_ms: u64,
    /// Its own time to live.
    pub ttl_ms: Option<u64>,
    /// Its priority.
    pub priority: u8,
    /// The bytes that count against the queue's limit.
    pub size: u32,
}

/// A message that the host has read.
pub struct Message<C> {
    /// Its index in the log.
    pub index: u64,
    /// Its attributes.
    pub attributes: Attributes,
    /// The hash of its FIFO key. It waits for the earlier messages of that key, unless they are in the same poll.
    pub key: Option<u64>,
    /// The bytes that count against a consumer's credit.
    pub bytes: usize,
    /// The part that a consumer gets.
    pub content: C,
}

/// One delivery of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// The message's index.
    pub index: u64,
    /// The number of the delivery, from 1.
    pub attempt: u32,
    /// Also set for a first attempt if a crash may have erased an earlier one.
    pub is_redelivery: bool,
}

/// Receives the messages of one consumer or poll. No method may block.
pub trait Sink {
    /// A message in the form that the protocol needs.
    type Content;

    /// Whether the client wants the message. If not, it is acknowledged.
    fn accepts(&self, _index: u64, _content: &Self::Content) -> bool {
        true
    }

    /// Overrides the credit of a poll that has messages: whether it takes this one too, as the attempt with this number.
    fn takes(&self, _index: u64, _attempt: u32) -> Option<bool> {
        None
    }

    /// Queues a message for the client.
    fn deliver(&mut self, receipt: Receipt, content: Self::Content);

    /// Ends a poll or a drain. `read_error` is set if a failed read has left it without messages.
    fn end(&mut self, _stats: &Stats, _read_error: Option<&str>) {}
}

/// Stores dead letters elsewhere, and then has [`super::Queue::dead_letter_stored`] called with each index.
pub type DeadLetterSink<C> = Box<dyn FnMut(Vec<(u64, C, DeathReason)>) + Send + Sync>;

/// The holder of deliveries, such as a link, and an id within it.
pub type ConsumerId = (u64, u64);

/// The credit and options of a consumer or poll.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// The messages that it may be sent.
    pub messages: u32,
    /// The bytes that it may be sent. A consumer's last message and a poll's first may exceed them.
    pub bytes: i64,
    /// The time after which an unsettled delivery fails.
    pub lease_ms: Option<u64>,
    /// Consumers of a lower priority get only the messages that this one has no credit for.
    pub priority: i64,
}

/// The delivery that a request refers to.
#[derive(Clone, Copy, Debug)]
pub enum Claim {
    /// The current one, if this holder has it.
    Holder(u64),
    /// The latest one, if it has this number.
    Attempt(u32),
}

/// The end of a delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The message is removed.
    Ack,
    /// The attempt has failed. The message returns to its place, at the given time if there is one.
    Release(Option<u64>),
    /// The message is dead-lettered.
    Reject,
    /// No client has seen the message, so the attempt does not count.
    Unsent,
    /// The client has left, perhaps because of another message. Only a first attempt counts, to mark the redelivery, and never as the last one.
    Interrupted,
}

/// Why a message is dead-lettered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DeathReason {
    /// A consumer rejected it.
    Rejected,
    /// Its time to live has passed.
    Expired,
    /// The queue was full.
    Overflow,
    /// It was delivered too often.
    DeliveryLimit,
}

/// The state of a message that was delivered at least once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// It waits for a consumer.
    Ready,
    /// A client has it until this deadline.
    Held(u64),
    /// It becomes ready at this time.
    Deferred(u64),
    /// It waits to be dead-lettered.
    Dying(DeathReason),
}

/// The part of a message's state that the host stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    /// The number of its deliveries.
    pub attempts: u32,
    /// Its state.
    pub state: State,
}

/// The effects that the host must apply and clear.
#[derive(Default)]
pub struct Changes {
    /// The messages to acknowledge.
    pub finished: Vec<u64>,
    /// The messages whose attempts have failed.
    pub failed: Vec<u64>,
    /// The pages whose records have changed.
    pub pages: BTreeSet<u64>,
}

impl Changes {
    /// Discards the effects, for a host that stores no records.
    pub fn clear(&mut self) {
        self.finished.clear();
        self.failed.clear();
        self.pages.clear();
    }
}

/// The host's view of the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Supply {
    /// The number of messages that are not inserted yet.
    pub unscanned: u64,
    /// Whether that number may include messages which are not ready.
    pub is_inexact: bool,
    /// Messages below this index may have been delivered without a record.
    pub uncertain_below: u64,
    /// Messages from this index on must not be delivered yet.
    pub horizon: Option<u64>,
    /// Whether a rate limit or an administrator has stopped deliveries.
    pub is_paused: bool,
}

/// Why [`super::Queue::advance`] has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// It waits for a message, a consumer or a timer.
    Nothing,
    /// It needs further messages of the log.
    Scan,
    /// It can use further messages of the log, but does not wait for them.
    ScanAhead,
    /// It needs the content of [`super::Queue::wanted`].
    Load,
    /// It will soon need that content, but does not wait for it.
    LoadAhead,
    /// It would deliver a message beyond [`Supply::horizon`].
    Horizon,
    /// It would deliver a message, but is paused.
    Resume,
    /// It has more to do after other work has had a turn.
    Turn,
}

/// The counts of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Messages that wait for a consumer, and not for their key.
    pub ready: u64,
    /// The size of those that are inserted.
    pub ready_bytes: u64,
    /// Messages that clients hold.
    pub held: u64,
    /// Messages that wait for a retry, or for their delivery time.
    pub deferred: u64,
    /// Messages that wait for dead-lettering.
    pub dying: u64,
    /// Consumers.
    pub consumers: u64,
    /// Waiting polls.
    pub polls: u64,

    /// Deliveries that were released.
    pub released: u64,
    /// Deliveries that have passed their deadline, except restored ones that no client has claimed.
    pub timed_out: u64,
    /// The next deadline, retry, expiry or end of a poll.
    pub wake_ms: Option<u64>,
}

impl<S: Sink + ?Sized> Sink for Box<S> {
    type Content = S::Content;

    fn accepts(&self, index: u64, content: &Self::Content) -> bool {
        S::accepts(self, index, content)
    }

    fn takes(&self, index: u64, attempt: u32) -> Option<bool> {
        S::takes(self, index, attempt)
    }

    fn deliver(&mut self, receipt: Receipt, content: Self::Content) {
        S::deliver(self, receipt, content);
    }

    fn end(&mut self, stats: &Stats, read_error: Option<&str>) {
        S::end(self, stats, read_error);
    }
}

/// What a client reports about its deliveries. See [`super::Queue::apply`].
#[derive(Clone, Copy)]
pub enum Feedback {
    /// Lets a consumer take this many more messages and bytes.
    Credit(ConsumerId, u32, i64),
    /// Ends the delivery of the message with this index.
    Settle(u64, Claim, Outcome),
}
