//! The query parameters of a WebSocket handshake. An unknown parameter or an invalid value is refused.

use crate::error::Failure;
use crate::gateway::{
    Batching, ConsumerOptions, Hashing, MessageId, OnEncrypted, PENDING_MAX, PublisherOptions, Start,
    SubscriptionKind,
};
use crate::query::{Query, QueryKind};
use axum::http::StatusCode;
use geminga_broker_catalog::reserved::REDRIVE_PRODUCER;
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::rng::Rng;
use geminga_proto::pulsar::CompressionType;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The default and the largest receiver queue, as in Pulsar.
const QUEUE_MAX: u64 = 1000;
/// The largest value of Pulsar's integer parameters.
const INT_MAX: u64 = i32::MAX as u64;
/// The longest name of a producer or consumer, in bytes.
const NAME_MAX: usize = 1024;

const fn integer(name: &'static str, description: &'static str) -> Query {
    Query::new(name, QueryKind::Integer, description)
}

const fn text(name: &'static str, description: &'static str) -> Query {
    Query::new(name, QueryKind::Text, description)
}

const fn one_of(name: &'static str, values: &'static [&'static str], description: &'static str) -> Query {
    Query::new(name, QueryKind::OneOf(values), description)
}

/// The parameter that carries the client's token.
pub const TOKEN: Query =
    Query::new("token", QueryKind::Text, "A token, for clients that cannot set the Authorization header.");

const PRODUCER_NAME: Query = text("producerName", "The producer's name.");
const INITIAL_SEQUENCE_ID: Query = integer("initialSequenceId", "The sequence id before the first message.");
const SEND_TIMEOUT: Query = integer("sendTimeoutMillis", "The time until a send fails; 0 for no limit.");
const MAX_PENDING: Query = integer("maxPendingMessages", "The unanswered sends at which reading pauses.");
const BATCHING: Query = Query::flag("batchingEnabled", "Store several messages in one entry.");
const BATCH_MESSAGES: Query = integer("batchingMaxMessages", "The most messages in a batch.");
const BATCH_DELAY: Query = integer("batchingMaxPublishDelay", "The milliseconds that a batch waits to fill.");
const ROUTING: Query = one_of(
    "messageRoutingMode",
    &["SinglePartition", "RoundRobinPartition"],
    "Where messages without a key go.",
);
const HASHING: Query =
    one_of("hashingScheme", &["JavaStringHash", "Murmur3_32Hash"], "Maps keys to partitions.");
const COMPRESSION: Query =
    one_of("compressionType", &["NONE", "LZ4", "ZLIB", "ZSTD", "SNAPPY"], "The codec.");

const CONSUMER_NAME: Query = text("consumerName", "The consumer's name.");
const TYPE: Query =
    one_of("subscriptionType", &["Exclusive", "Failover", "Shared", "Key_Shared"], "The subscription type.");
const MODE: Query =
    one_of("subscriptionMode", &["Durable", "NonDurable"], "Whether the subscription is stored.");
const INITIAL_POSITION: Query =
    one_of("subscriptionInitialPosition", &["Latest", "Earliest"], "Where a new subscription starts.");
const QUEUE: Query = integer("receiverQueueSize", "The most unacknowledged messages, up to 1000.");
const PRIORITY: Query = integer("priorityLevel", "Lower levels are served first.");
const PULL_MODE: Query = Query::flag("pullMode", "Send messages only for permits.");
const DECODE: Query =
    Query::flag("decode", "Send values with an Avro or Protobuf schema as JSON (Geminga extension).");
const READ_COMPACTED: Query = Query::flag("readCompacted", "Read the compacted view (Geminga extension).");
const ACK_TIMEOUT: Query =
    integer("ackTimeoutMillis", "The time until an unacknowledged message is redelivered.");
const NACK_DELAY: Query = integer(
    "negativeAckRedeliveryDelay",
    "The milliseconds until a negatively acknowledged message returns.",
);
const MAX_REDELIVERIES: Query =
    integer("maxRedeliverCount", "The redeliveries before the dead-letter topic.");
const DEAD_LETTER_TOPIC: Query = text("deadLetterTopic", "The dead-letter topic.");
const ON_ENCRYPTED: Query =
    one_of("cryptoFailureAction", &["FAIL", "DISCARD", "CONSUME"], "What happens to encrypted messages.");
const READER_NAME: Query = text("readerName", "The reader's name.");
const MESSAGE_ID: Query = text("messageId", "earliest, latest, or the id after which to start.");

/// The parameters of a producer.
pub const PRODUCER: &[Query] = &[
    TOKEN,
    PRODUCER_NAME,
    INITIAL_SEQUENCE_ID,
    SEND_TIMEOUT,
    MAX_PENDING,
    BATCHING,
    BATCH_MESSAGES,
    BATCH_DELAY,
    ROUTING,
    HASHING,
    COMPRESSION,
];
/// The parameters of a consumer.
pub const CONSUMER: &[Query] = &[
    TOKEN,
    CONSUMER_NAME,
    TYPE,
    MODE,
    READ_COMPACTED,
    INITIAL_POSITION,
    QUEUE,
    PRIORITY,
    PULL_MODE,
    ACK_TIMEOUT,
    NACK_DELAY,
    MAX_REDELIVERIES,
    DEAD_LETTER_TOPIC,
    ON_ENCRYPTED,
    DECODE,
];
/// The parameters of a reader.
pub const READER: &[Query] = &[TOKEN, READER_NAME, QUEUE, MESSAGE_ID, ON_ENCRYPTED, DECODE];

pub(super) struct ProducerSettings {
    pub(super) options: PublisherOptions,
    pub(super) pending_max: usize,
}

pub(super) struct DeadLetterPolicy {
    pub(super) topic: TopicName,
    pub(super) redeliveries_max: u32,
}

pub(super) struct ConsumerSettings {
    pub(super) options: ConsumerOptions,
    pub(super) queue_size: u32,
    pub(super) on_encrypted: OnEncrypted,
    pub(super) pull_mode: bool,
    pub(super) decodes: bool,
    pub(super) ack_timeout: Option<Duration>,
    pub(super) nack_delay: Duration,
    pub(super) dead_letter: Option<DeadLetterPolicy>,
    pub(super) is_reader: bool,
    /// The message of a batch after which a reader starts.
    pub(super) start_after: Option<MessageId>,
}

/// The parameters of a request that has no unknown ones. Errors never repeat a value, which could be a token.
struct Parameters<'a>(&'a BTreeMap<String, String>);

fn invalid(parameter: Query, expected: impl std::fmt::Display) -> Failure {
    Failure::new(
        StatusCode::BAD_REQUEST,
        format!("the query parameter {} must be {expected}", parameter.name),
    )
}

impl<'a> Parameters<'a> {
    fn new(query: &'a BTreeMap<String, String>, known: &[Query]) -> Result<Self, Failure> {
        match query.keys().find(|name| known.iter().all(|parameter| parameter.name != *name)) {
            Some(name) => Err(Failure::new(
                StatusCode::BAD_REQUEST,
                format!("the query parameter {name:.40} is not supported"),
            )),
            None => Ok(Self(query)),
        }
    }

    fn get(&self, parameter: Query) -> Option<&str> {
        self.0.get(parameter.name).map(String::as_str)
    }

    fn number(&self, parameter: Query, range: RangeInclusive<u64>) -> Result<Option<u64>, Failure> {
        let expected =
            || invalid(parameter, format_args!("a number from {} to {}", range.start(), range.end()));
        let parse =
            |text: &str| text.parse().ok().filter(|number| range.contains(number)).ok_or_else(expected);
        self.get(parameter).map(parse).transpose()
    }

    fn millis(&self, parameter: Query, default: u64) -> Result<Duration, Failure> {
        Ok(Duration::from_millis(self.number(parameter, 0..=INT_MAX)?.unwrap_or(default)))
    }

    fn flag(&self, parameter: Query) -> Result<bool, Failure> {
        let text = self.get(parameter).unwrap_or("false");
        text.to_ascii_lowercase().parse().map_err(|_| invalid(parameter, "true or false"))
    }

    /// The value that corresponds to one of the parameter's declared texts. The first is the default.
    fn choice<T: Copy>(&self, parameter: Query, values: &[T]) -> Result<T, Failure> {
        let (Some(text), QueryKind::OneOf(names)) = (self.get(parameter), parameter.kind) else {
            return Ok(values[0]);
        };
        let index = names.iter().position(|name| *name == text);
        index
            .map(|index| values[index])
            .ok_or_else(|| invalid(parameter, format_args!("one of {}", names.join(", "))))
    }

    fn name(&self, parameter: Query) -> Result<Option<String>, Failure> {
        match self.get(parameter).filter(|name| !name.is_empty()) {
            Some(name) if name.len() > NAME_MAX => {
                Err(invalid(parameter, format_args!("at most {NAME_MAX} bytes")))
            }
            Some(name) if name.starts_with(REDRIVE_PRODUCER) => {
                Err(invalid(parameter, format_args!("a name that does not start with {REDRIVE_PRODUCER}")))
            }
            name => Ok(name.map(str::to_owned)),
        }
    }

    /// The settings that consumers and readers have in common.
    fn consumer(&self, name: Query, subscription: Option<String>) -> Result<ConsumerSettings, Failure> {
        use SubscriptionKind::{Exclusive, Failover, KeyShared, Shared};
        let random = format!("{:016x}", Rng::from_system().next_u64());
        let is_reader = subscription.is_none();
        Ok(ConsumerSettings {
            options: ConsumerOptions {
                subscription: subscription.unwrap_or_else(|| format!("reader-{random}")),
                name: self.name(name)?.unwrap_or(random),
                kind: self.choice(TYPE, &[Exclusive, Failover, Shared, KeyShared])?,
                durable: self.choice(MODE, &[!is_reader, false])?,
                priority: self.number(PRIORITY, 0..=INT_MAX)?.unwrap_or(0) as i32,
                reads_compacted: self.flag(READ_COMPACTED)?,
                start: self.choice(INITIAL_POSITION, &[Start::Latest, Start::Earliest])?,
            },
            queue_size: self.number(QUEUE, 0..=INT_MAX)?.unwrap_or(QUEUE_MAX).clamp(1, QUEUE_MAX) as u32,
            on_encrypted: self
                .choice(ON_ENCRYPTED, &[OnEncrypted::Fail, OnEncrypted::Discard, OnEncrypted::Consume])?,
            pull_mode: self.flag(PULL_MODE)?,
            decodes: self.flag(DECODE)?,
            ack_timeout: Some(self.millis(ACK_TIMEOUT, 0)?).filter(|timeout| !timeout.is_zero()),
            nack_delay: self.millis(NACK_DELAY, 60_000)?,
            dead_letter: None,
            is_reader,
            start_after: None,
        })
    }
}

pub(super) fn producer(query: &BTreeMap<String, String>) -> Result<ProducerSettings, Failure> {
    use CompressionType::{Lz4, Snappy, Zlib, Zstd};
    let given = Parameters::new(query, PRODUCER)?;
    let batching = Batching {
        messages_max: given.number(BATCH_MESSAGES, 1..=INT_MAX)?.unwrap_or(1000) as usize,
        delay: Duration::from_millis(given.number(BATCH_DELAY, 0..=60_000)?.unwrap_or(1)),
    };
    let first_sequence_id = match given.get(INITIAL_SEQUENCE_ID) {
        Some("-1") => Some(0),
        _ => given.number(INITIAL_SEQUENCE_ID, 0..=i64::MAX as u64 - 1)?.map(|id| id + 1),
    };
    let options = PublisherOptions {
        name: given.name(PRODUCER_NAME)?,
        first_sequence_id,
        compression: given.choice(COMPRESSION, &[CompressionType::None, Lz4, Zlib, Zstd, Snappy])?,
        batching: given.flag(BATCHING)?.then_some(batching),
        send_timeout: Some(given.millis(SEND_TIMEOUT, 30_000)?).filter(|timeout| !timeout.is_zero()),
        hashing: given.choice(HASHING, &[Hashing::JavaString, Hashing::Murmur3])?,
        round_robin: given.choice(ROUTING, &[false, true])?,
        ..PublisherOptions::default()
    };
    let pending_max = given.number(MAX_PENDING, 1..=PENDING_MAX as u64)?.unwrap_or(1000) as usize;
    Ok(ProducerSettings { options, pending_max })
}

pub(super) fn consumer(
    query: &BTreeMap<String, String>,
    topic: &TopicName,
    subscription: &SubscriptionName,
) -> Result<ConsumerSettings, Failure> {
    let given = Parameters::new(query, CONSUMER)?;
    let mut settings = given.consumer(CONSUMER_NAME, Some(subscription.to_string()))?;
    match (given.number(MAX_REDELIVERIES, 1..=INT_MAX)?, given.get(DEAD_LETTER_TOPIC)) {
        (None, None) => {}
        (None, Some(_)) => return Err(invalid(DEAD_LETTER_TOPIC, "used with maxRedeliverCount")),
        (Some(_), _) if !settings.options.kind.is_shared() => {
            return Err(invalid(MAX_REDELIVERIES, "used with a Shared or Key_Shared subscription"));
        }
        (Some(count), name) => {
            let name = name.map_or_else(|| format!("{}-{subscription}-DLQ", topic.base()), str::to_owned);
            let target = TopicName::parse(&name).ok().filter(|target| target.base() != topic.base());
            let topic = target.ok_or_else(|| invalid(DEAD_LETTER_TOPIC, "the name of another topic"))?;
            settings.dead_letter = Some(DeadLetterPolicy { topic, redeliveries_max: count as u32 });
        }
    }
    Ok(settings)
}

pub(super) fn reader(query: &BTreeMap<String, String>) -> Result<ConsumerSettings, Failure> {
    let given = Parameters::new(query, READER)?;
    let mut settings = given.consumer(READER_NAME, None)?;
    settings.options.start = match given.get(MESSAGE_ID).unwrap_or("latest") {
        "latest" => Start::Latest,
        "earliest" => Start::Earliest,
        text => {
            // A `+` of base64 that the client did not percent-encode arrives as a space.
            let id = MessageId::decode(&text.replace(' ', "+"));
            let id = id.ok_or_else(|| invalid(MESSAGE_ID, "earliest, latest or a message id in base64"))?;
            settings.start_after = id.batch.map(|_| id);
            match (id.entry.0 as i64, id.entry.1 as i64) {
                (..0, _) => Start::Earliest,
                (_, ..0) => Start::At(crate::gateway::EntryId(id.entry.0, 0)),
                _ => Start::At(if id.batch.is_some() { id.entry } else { id.entry.next() }),
            }
        }
    };
    Ok(settings)
}
