//! A core with all entry formats and small ledgers, which tests drive without sockets.

use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::{Consumer, Producer, SubscribeOptions};
use geminga_broker_kafka::KafkaFormat;
use geminga_broker_node::Node;
use geminga_broker_node::testing::{TestCluster, TestNode, topic};
use geminga_broker_pulsar::PulsarFormat;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_rules::{Config, Reply, TopicError};
use geminga_broker_topic::loading::Plugins;
use geminga_broker_topic::snapshot::Snapshot;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{
    Ack, AckedId, AdminRequest, ConsumerSpec, InitialPosition, NewEntry, ProducerSpec, SequenceIds,
    TopicHandle,
};
use geminga_common::ids::Position;
use geminga_common::metadata::keys::Keys;
use geminga_proto::batch::BatchIter;
use geminga_proto::compression::{compress, decompress};
use geminga_proto::payload::{encode_payload, parse_payload};
use geminga_proto::pulsar::{KeyValue, MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use std::sync::Arc;

/// A message's key and value. Its property `value` repeats the value.
pub(super) type Pair = (Option<String>, String);

pub(super) fn pair(key: &str, value: impl ToString) -> Pair {
    ((!key.is_empty()).then(|| key.to_owned()), value.to_string())
}

fn properties(value: &str) -> Vec<KeyValue> {
    vec![KeyValue { key: "value".to_owned(), value: value.to_owned() }]
}

/// An entry with exactly this metadata and payload.
pub(super) fn raw_entry(metadata: &MessageMetadata, payload: &[u8]) -> NewEntry {
    let mut bytes = BytesMut::new();
    encode_payload(metadata, payload, &mut bytes);
    NewEntry {
        ids: SequenceIds { first: metadata.sequence_id, highest: metadata.highest_sequence_id },
        messages: metadata.num_messages_in_batch.unwrap_or(1) as u32,
        publish_ms: metadata.publish_time,
        payload: bytes.freeze().into(),
        chunk: metadata.chunk_id.is_some(),
        is_delayed: metadata.deliver_at_time.is_some(),
        encrypted: !metadata.encryption_keys.is_empty(),
    }
}

/// An entry with one message, or a batch of several.
pub(super) fn entry(messages: &[Pair], mut metadata: MessageMetadata) -> NewEntry {
    let mut plain = Vec::new();
    if let [(key, value)] = messages {
        metadata.partition_key = key.clone();
        metadata.properties = properties(value);
        plain.extend_from_slice(value.as_bytes());
    } else {
        metadata.num_messages_in_batch = Some(messages.len() as i32);
        for ((key, value), id) in messages.iter().zip(metadata.sequence_id..) {
            let partition_key = key.clone();
            let payload_size = value.len() as i32;
            let properties = properties(value);
            let single = SingleMessageMetadata {
                partition_key,
                payload_size,
                properties,
                sequence_id: Some(id),
                ..Default::default()
            };
            plain.put_u32(single.encoded_len() as u32);
            plain.extend([single.encode_to_vec(), value.clone().into_bytes()].concat());
        }
    }
    metadata.uncompressed_size = Some(plain.len() as u32);
    raw_entry(&metadata, &compress(metadata.compression.unwrap_or(0), &plain).unwrap())
}

/// The messages that a client would take from an entry.
pub(super) fn unpack(payload: &Bytes) -> Vec<Pair> {
    let parts = parse_payload(payload.clone()).unwrap();
    parts.verify_checksum().unwrap();
    let metadata = MessageMetadata::decode(parts.metadata()).unwrap();
    let codec = metadata.compression.unwrap_or(0);
    let size = metadata.uncompressed_size() as usize;
    let plain = decompress(codec, size, parts.payload()).unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let Some(count) = metadata.num_messages_in_batch else {
        return vec![(metadata.partition_key, text(&plain))];
    };
    let members =
        BatchIter::new(plain.into(), count).map(Result::unwrap).filter(|it| !it.metadata.compacted_out());
    members.map(|member| (member.metadata.partition_key, text(&member.payload))).collect()
}

pub(super) struct Workbench {
    pub(super) cluster: TestCluster,
    pub(super) server: TestNode,
}

pub(super) struct Subscriber {
    pub(super) client: Arc<Recorder>,
    pub(super) consumer: Consumer,
}

impl Subscriber {
    /// The next entry, with its redelivery count.
    pub(super) async fn next(&self) -> (Position, Bytes, u32) {
        match self.client.next().await {
            Event::Entry(position, payload, count) => (position, payload, count),
            other => panic!("{other:?} instead of an entry"),
        }
    }

    /// Acknowledges an entry durably.
    pub(super) async fn ack(&self, position: Position) {
        let (receipt, durable) = Reply::channel();
        let ids = vec![AckedId { position, batch_size: 0, ack_set: Vec::new() }];
        self.consumer.ack(Ack { cumulative: false, ids, properties: Vec::new(), receipt: Some(receipt) });
        durable.await.unwrap();
    }
}

impl Workbench {
    pub(super) async fn start(config: Config) -> Self {
        Self::start_in(TestCluster::new(1), config).await
    }

    pub(super) async fn start_in(cluster: TestCluster, config: Config) -> Self {
        let plugins = Plugins {
            formats: EntryFormats(vec![Arc::new(PulsarFormat), Arc::new(KafkaFormat)]),
            ..Plugins::default()
        };
        let node =
            Node::start(Config { ledger_entries: 7, ..config }, cluster.deps().await, plugins).await.unwrap();
        Self { cluster, server: TestNode::new(node) }
    }

    pub(super) async fn topic(&self) -> TopicHandle {
        self.server.admin.topic_or_auto_create(&topic("t")).await.unwrap()
    }

    pub(super) async fn snapshot(&self) -> Snapshot {
        self.topic().await.admin(AdminRequest::Snapshot).await.unwrap()
    }

    /// Ends the topic as a crash would: it stores nothing more and leaves its ledger open.
    pub(super) async fn crash(&self) {
        self.topic().await.abandon().await;
    }

    /// The number of metadata keys with a prefix.
    pub(super) async fn keys(&self, prefix: fn(&Keys) -> String) -> usize {
        self.cluster.metadata.list(&prefix(&Keys::new("standalone")), None, 1000).await.unwrap().len()
    }

    pub(super) async fn producer(&self, name: &str) -> (Arc<Recorder>, Producer) {
        let client = Recorder::new();
        let spec = ProducerSpec { name: name.to_owned(), ..client.producer_spec() };
        (client, self.server.session.producer(&topic("t"), spec, None).await.unwrap())
    }

    pub(super) async fn publish(&self, entries: Vec<NewEntry>) -> Vec<Position> {
        let (client, producer) = self.producer("").await;
        let count = entries.len();
        let mut positions = Vec::new();
        producer.send(None, entries, None).await;
        while positions.len() < count {
            let Event::Receipt(_, position) = client.next().await else { panic!("no receipt") };
            positions.push(position);
        }
        producer.close(None);
        positions
    }

    /// Adds a consumer with plenty of permits to a subscription that starts at the earliest message.
    pub(super) async fn subscribe(
        &self,
        name: &str,
        kind: SubscriptionType,
        change: impl FnOnce(&mut ConsumerSpec),
    ) -> Result<Subscriber, TopicError> {
        let client = Recorder::new();
        let mut spec =
            ConsumerSpec { kind, initial: InitialPosition::Earliest, ..client.consumer_spec(name) };
        change(&mut spec);
        let options = SubscribeOptions { create_topic: true, schema: None };
        let consumer = self.server.session.subscribe(&topic("t"), spec, &options).await?;
        consumer.flow(1_000_000);
        Ok(Subscriber { client, consumer })
    }
}
