//! A WebSocket consumer or reader: flow control, acknowledgements, redelivery and the dead-letter topic.

use super::options::ConsumerSettings;
use super::socket::{Close, Connection, Socket};
use super::unacked::Unacked;
use crate::error::Failure;
use crate::gateway::{
    EntryId, Gateway, MessageId, NewMessage, Publisher, PublisherOptions, Received, Subscriber,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::OptionFuture;
use geminga_broker_rules::iso_time::iso_java;
use geminga_broker_schema::ValueDecoder;
use geminga_common::names::TopicName;
use geminga_proto::pulsar::{KeyValue, MessageMetadata};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The most messages that are unacknowledged, including those that wait for their redelivery.
const UNACKED_MAX: usize = 50_000;
/// The largest command of a client, in bytes.
const COMMAND_BYTES_MAX: usize = 4 << 10;
/// The most messages that are queued before the client's commands are read again.
const BURST_MAX: usize = 64;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Command {
    /// Absent in an acknowledgement.
    #[serde(rename = "type")]
    kind: Option<String>,
    message_id: Option<String>,
    permit_messages: Option<u32>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Delivery<'a> {
    message_id: String,
    payload: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    null_value: bool,
    properties: BTreeMap<&'a str, &'a str>,
    publish_time: String,
    redelivery_count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_context: Option<Value>,
}

impl<'a> Delivery<'a> {
    fn of(message: &'a Received) -> Self {
        let metadata = &message.metadata;
        Self {
            message_id: message.id.encode(),
            payload: STANDARD.encode(&message.payload),
            null_value: metadata.null_value(),
            properties: pairs(&metadata.properties),
            publish_time: iso_java(metadata.publish_time as i64),
            redelivery_count: message.redelivery_count,
            event_time: metadata.event_time.filter(|ms| *ms != 0).map(|ms| iso_java(ms as i64)),
            key: metadata.partition_key.as_deref(),
            encryption_context: (!metadata.encryption_keys.is_empty()).then(|| encryption_context(metadata)),
        }
    }
}

fn pairs(list: &[KeyValue]) -> BTreeMap<&str, &str> {
    list.iter().map(|pair| (pair.key.as_str(), pair.value.as_str())).collect()
}

/// What a client needs to decrypt, decompress and split an encrypted entry.
fn encryption_context(metadata: &MessageMetadata) -> Value {
    let keys = metadata.encryption_keys.iter().map(|key| {
        (&key.key, json!({ "keyValue": STANDARD.encode(&key.value), "metadata": pairs(&key.metadata) }))
    });
    json!({
        "keys": keys.collect::<BTreeMap<_, _>>(),
        "param": STANDARD.encode(metadata.encryption_param()),
        "algorithm": metadata.encryption_algo,
        "compressionType": metadata.compression().as_str_name(),
        "uncompressedMessageSize": metadata.uncompressed_size(),
        "batchSize": metadata.num_messages_in_batch,
    })
}

fn invalid(reason: impl std::fmt::Display) -> Close {
    Close::new(CloseCode::Invalid, format!("invalid command: {reason}"))
}

pub(super) struct ConsumerConnection {
    gateway: Gateway,
    topic: TopicName,
    settings: ConsumerSettings,
    subscriber: Subscriber,
    unacked: Unacked,
    /// The messages that may still be sent in pull mode, or to a reader.
    permits: u32,
    /// Opened for the first dead letter.
    dead_letters: Option<Publisher>,
    /// Set if the client has asked for values as JSON.
    decoder: Option<Box<ValueDecoder>>,
    /// The partition and entry of the last decoded message.
    decoded_entry: Option<(Option<u32>, EntryId)>,
}

impl ConsumerConnection {
    pub(super) async fn open(
        gateway: Gateway,
        topic: TopicName,
        settings: ConsumerSettings,
    ) -> Result<Self, Failure> {
        let ConsumerSettings { queue_size, on_encrypted, .. } = settings;
        let options = settings.options.clone();
        let subscriber =
            Subscriber::open(gateway.clone(), topic.clone(), options, queue_size, on_encrypted).await?;
        let permits = if settings.is_reader { queue_size } else { 0 };
        let decoder = settings.decodes.then(|| Box::new(gateway.session.value_decoder(&topic)));
        Ok(Self {
            decoder,
            gateway,
            topic,
            settings,
            subscriber,
            unacked: Unacked::default(),
            permits,
            dead_letters: None,
            decoded_entry: None,
        })
    }

    fn has_room(&self) -> bool {
        let is_requested = if self.settings.pull_mode || self.settings.is_reader {
            self.permits > 0
        } else {
            self.unacked.unanswered() < self.settings.queue_size as usize
        };
        is_requested && self.unacked.len() < UNACKED_MAX
    }

    async fn serve(&mut self, socket: &mut Socket) -> Result<std::convert::Infallible, Close> {
        loop {
            let is_wanted = self.has_room() && socket.is_writable();
            let due = self.unacked.next_due();
            let redelivery = due.map(|(at, id)| async move { (sleep_until(at).await, id).1 });
            tokio::select! {
                text = socket.receive(true) => if let Some(text) = text? {
                    self.handle(&text, socket).await?;
                },
                Some(id) = OptionFuture::from(redelivery) => self.redeliver(id),
                message = self.subscriber.next(is_wanted) => self.deliver_ready(message?, socket).await?,
            }
        }
    }

    /// Sends a message and those that are ready after it, so that they share a write to the socket.
    async fn deliver_ready(&mut self, first: Received, socket: &mut Socket) -> Result<(), Close> {
        self.deliver(first, socket).await?;
        for _ in 1..BURST_MAX {
            let next = self.subscriber.next(self.has_room() && socket.is_writable());
            let Some(message) = futures::FutureExt::now_or_never(next) else { break };
            self.deliver(message?, socket).await?;
        }
        Ok(())
    }

    async fn deliver(&mut self, mut message: Received, socket: &mut Socket) -> Result<(), Close> {
        let id = message.id;
        let settings = &self.settings;
        if let Some(policy) =
            settings.dead_letter.as_ref().filter(|it| message.redelivery_count > it.redeliveries_max)
        {
            return Ok(self.send_to_dead_letters(policy.topic.clone(), message).await?);
        }
        if settings.start_after.is_none_or(|start| id.entry != start.entry || id.batch > start.batch) {
            if let Some(decoder) =
                self.decoder.as_mut().filter(|_| message.metadata.encryption_keys.is_empty())
            {
                if self.decoded_entry.replace((id.partition, id.entry)) != Some((id.partition, id.entry)) {
                    decoder.expect_new_ids();
                }
                let json =
                    Box::pin(decoder.to_json(message.metadata.schema_version.as_deref(), &message.payload))
                        .await;
                message.payload = json
                    .map_err(|error| Failure::temporary(error.to_string()))?
                    .map_or(message.payload, Into::into);
            }
            socket.send(&Delivery::of(&message))?;
            self.permits = self.permits.saturating_sub(1);
        }
        if settings.is_reader {
            self.subscriber.ack(id, &message.chunks);
        } else if self.topic.is_persistent() || !settings.pull_mode {
            let redeliver_at = settings.ack_timeout.map(|timeout| Instant::now() + timeout);
            self.unacked.insert(id, message.chunks, redeliver_at);
        }
        Ok(())
    }

    /// Publishes a message to the dead-letter topic, and acknowledges it once it is durable there.
    async fn send_to_dead_letters(&mut self, target: TopicName, message: Received) -> Result<(), Failure> {
        let Received { id, chunks, metadata, payload, .. } = message;
        let source =
            id.partition.map_or_else(|| self.topic.clone(), |index| self.topic.base().partition(index));
        let mut metadata = MessageMetadata {
            sequence_id: 0,
            deliver_at_time: None,
            num_chunks_from_msg: None,
            total_chunk_msg_size: None,
            chunk_id: None,
            highest_sequence_id: None,
            ..metadata
        };
        for (key, value) in [
            ("REAL_TOPIC", source.to_string()),
            ("REAL_SUBSCRIPTION", self.settings.options.subscription.clone()),
            ("ORIGIN_MESSAGE_ID", id.to_string()),
        ] {
            metadata.properties.retain(|property| property.key != key);
            metadata.properties.push(KeyValue { key: key.to_owned(), value });
        }
        let publisher = match &mut self.dead_letters {
            Some(publisher) => publisher,
            none => {
                none.insert(Publisher::open(self.gateway.clone(), target, PublisherOptions::default()).await?)
            }
        };
        publisher.send(NewMessage { metadata, payload }).await?;
        self.subscriber.ack(id, &chunks);
        Ok(())
    }

    fn redeliver(&mut self, id: MessageId) {
        let chunks = self.unacked.remove(id).unwrap_or_default();
        // A non-persistent topic has nothing to send again.
        if self.topic.is_persistent() {
            self.unacked.remove_redelivered(id, !self.settings.options.kind.is_shared());
            self.subscriber.redeliver(id, &chunks);
        }
    }

    fn id_of(&mut self, command: &Command) -> Result<MessageId, Close> {
        let id = command.message_id.as_deref().and_then(MessageId::decode);
        id.filter(|id| self.subscriber.is_valid(*id))
            .ok_or_else(|| invalid("messageId is no id of this topic"))
    }

    async fn handle(&mut self, text: &str, socket: &mut Socket) -> Result<(), Close> {
        let command: Command = serde_json::from_str(text).map_err(invalid)?;
        match (command.kind.as_deref(), self.settings.is_reader) {
            (Some("isEndOfTopic"), _) => {
                socket.send(&json!({ "endOfTopic": self.subscriber.is_at_end() }))?
            }
            // A reader's acknowledgement only makes room for the next message.
            (None | Some("ack"), true) => self.permits = (self.permits + 1).min(self.settings.queue_size),
            (None | Some("ack"), false) => {
                let id = self.id_of(&command)?;
                // The id may come from an earlier connection. Such acknowledgements have no limit of their own.
                let chunks = self.unacked.remove(id);
                if chunks.is_some() || !self.subscriber.is_congested(id) {
                    self.subscriber.ack(id, &chunks.unwrap_or_default());
                }
            }
            (Some("negativeAcknowledge"), false) => {
                let id = self.id_of(&command)?;
                self.unacked.reject(id, Instant::now() + self.settings.nack_delay);
            }
            (Some("permit"), false) => {
                let permits = command.permit_messages.ok_or_else(|| invalid("permitMessages is missing"))?;
                self.permits = self.permits.saturating_add(permits);
            }
            (Some("unsubscribe"), false) => {
                self.subscriber.unsubscribe().await?;
                return Err(Close::new(CloseCode::Normal, "unsubscribed"));
            }
            (Some(other), _) => return Err(invalid(format_args!("the type {other:.40} is not supported"))),
        }
        Ok(())
    }
}

impl Connection for ConsumerConnection {
    fn message_bytes_max(&self) -> usize {
        COMMAND_BYTES_MAX
    }

    async fn run(&mut self, socket: &mut Socket) -> Close {
        let Err(close) = self.serve(socket).await;
        close
    }

    async fn close(self) {
        self.subscriber.close().await;
    }
}
