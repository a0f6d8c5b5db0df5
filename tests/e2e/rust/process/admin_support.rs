//! A standalone server with shortcuts for tests of the admin API. Paths are relative to `public/default`.

use anyhow::{Context as _, Result, ensure};
use bytes::BytesMut;
use geminga_proto::encode::encode_with_payload;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_proto::pulsar::{BaseCommand, CommandSend, MessageIdData, MessageMetadata};
use geminga_tests::process::Standalone;
use geminga_tests::wire::Wire;
use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) const TOPICS: &str = "/admin/v2/persistent/public/default";

pub(crate) struct Server {
    pub(crate) process: Standalone,
    _dir: tempfile::TempDir,
}

impl Server {
    pub(crate) fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        Ok(Self { process: Standalone::start(dir.path(), &[])?, _dir: dir })
    }

    pub(crate) fn request(&self, method: &str, path: &str, body: &str) -> Result<(u16, String)> {
        self.process.request_with(method, &format!("{TOPICS}/{path}"), body)
    }

    /// Sends a request that must succeed and returns its JSON, or null for an empty body.
    pub(crate) fn call(&self, method: &str, path: &str, body: &str) -> Result<Value> {
        let (status, text) = self.request(method, path, body)?;
        ensure!(status < 300, "{method} {path} {body}: {status} {text}");
        Ok(if text.is_empty() { Value::Null } else { serde_json::from_str(&text)? })
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.call("GET", path, "")
    }

    pub(crate) fn subscription(&self, topic: &str, name: &str) -> Result<Value> {
        Ok(self.get(&format!("{topic}/stats"))?["subscriptions"][name].take())
    }

    /// Polls a subscription's stats until they contain all fields of `expected`, and returns them.
    pub(crate) fn await_subscription(&self, topic: &str, name: &str, expected: &Value) -> Result<Value> {
        let mut stats = Value::Null;
        let waited = crate::policies::eventually(Duration::from_secs(20), || {
            stats = self.subscription(topic, name)?;
            Ok(has_fields(&stats, expected).is_ok())
        });
        has_fields(&stats, expected)?;
        waited.map(|_| stats)
    }

    /// Connects a producer with id 1.
    pub(crate) fn producer(&self, topic: &str) -> Result<Producer> {
        let mut wire = Wire::connect(&self.process.pulsar)?;
        wire.producer(topic, 1)?;
        Ok(Producer { wire, sequence_id: 0 })
    }

    /// Connects a consumer with id 1 and 1000 permits. A new subscription starts at the earliest message.
    pub(crate) fn consumer(&self, topic: &str, name: &str, kind: SubType) -> Result<Wire> {
        let mut wire = Wire::connect(&self.process.pulsar)?;
        wire.subscribe(topic, name, 1, kind)?;
        wire.flow(1, 1000)?;
        Ok(wire)
    }
}

pub(crate) struct Producer {
    wire: Wire,
    sequence_id: u64,
}

impl Producer {
    /// Publishes a plain message and waits for its receipt.
    pub(crate) fn send(&mut self) -> Result<MessageIdData> {
        self.send_with(metadata(), b"plain")
    }

    /// Publishes an entry whose metadata says that it is a batch of `size` messages.
    pub(crate) fn send_batch(&mut self, size: i32) -> Result<MessageIdData> {
        let metadata = MessageMetadata { num_messages_in_batch: Some(size), ..metadata() };
        self.send_with(metadata, &vec![0; size as usize * 16])
    }

    pub(crate) fn send_with(&mut self, metadata: MessageMetadata, payload: &[u8]) -> Result<MessageIdData> {
        self.sequence_id += 1;
        let send = CommandSend {
            producer_id: 1,
            sequence_id: self.sequence_id,
            num_messages: metadata.num_messages_in_batch,
            is_chunk: metadata.chunk_id.map(|_| true),
            ..Default::default()
        };
        let command =
            BaseCommand { r#type: Type::Send as i32, send: Some(Box::new(send)), ..Default::default() };
        let mut frame = BytesMut::new();
        encode_with_payload(&command, &metadata, payload, &mut frame);
        self.wire.raw(&frame)?;
        self.wire.receipt(self.sequence_id)
    }
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// The required fields of a message that is published now.
pub(crate) fn metadata() -> MessageMetadata {
    MessageMetadata { producer_name: "test".to_owned(), publish_time: now_ms(), ..Default::default() }
}

/// Checks that `actual` has every field of `expected` with the same value.
pub(crate) fn has_fields(actual: &Value, expected: &Value) -> Result<()> {
    for (name, value) in expected.as_object().context("the expected fields are an object")? {
        ensure!(actual[name] == *value, "{name} is {}, expected {value}, in {actual}", actual[name]);
    }
    Ok(())
}
