//! `geminga produce`: publishes lines over a WebSocket or, if the topic has a schema or a subject, with HTTP produce.

use crate::client::{Client, TIMEOUT};
use crate::error::coded;
use crate::input::{self, Format, LineError, Record, Records};
use crate::output::note;
use crate::progress::Progress;
use crate::refusal::{is_unsupported, reason_of, status_of, unless};
use crate::resource::Resource;
use crate::socket::receive;
use crate::units::plural;
use anyhow::{Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::stream::{BoxStream, Peekable};
use futures::{SinkExt as _, StreamExt as _};
use geminga_api::produce::{OPERATOR_PRODUCER, ProduceResponse, PublishResult};
use geminga_api::schemas::SchemaInfo;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use reqwest::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::pin::Pin;
use tokio::sync::mpsc;

/// The most messages in a chunk, which is what the input thread hands over at once.
const CHUNK_MAX: usize = 1000;
/// The most messages that are sent but not confirmed, besides one chunk.
const WINDOW: usize = 4000;
const RAW_ADVICE: &str = ". Pass --raw to publish without the subject";

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The topic: `NAME` in public/default, `TENANT/NAMESPACE/NAME`, or a full name.
    #[arg(value_parser = TopicName::parse)]
    topic: TopicName,
    /// The file to read. Default: standard input. Blank lines are skipped.
    file: Option<PathBuf>,
    /// Publish this text as one message, instead of reading lines. May be repeated.
    #[arg(long, short, value_name = "TEXT", conflicts_with_all = ["file", "format"], allow_hyphen_values = true)]
    message: Vec<String>,
    /// How each line is read.
    #[arg(long, short, value_enum, default_value_t)]
    format: Format,
    /// The key of messages that have none. Messages with the same key stay in order on a partitioned topic.
    #[arg(long, short)]
    key: Option<String>,
    /// A property to add to every message. May be repeated.
    #[arg(long, short, alias = "header", short_alias = 'H', value_name = "NAME=VALUE", value_parser = property)]
    property: Vec<(String, String)>,
    /// Publish the bytes as they are, even if the topic has a schema or a subject.
    #[arg(long)]
    raw: bool,
    /// Store up to 1000 messages in one entry. This is faster, but a Shared or Key_Shared subscription gives a
    /// whole batch to one consumer.
    #[arg(long)]
    batch: bool,
}

/// `rpk` and `nats` write a header as `NAME:VALUE`.
fn property(text: &str) -> Result<(String, String), &'static str> {
    // With both signs, the name ends at `=`, unless it would then be the start of a URL or of a sentence.
    let by_equals = text.split_once('=').filter(|(name, _)| !name.contains("://") && !name.contains(": "));
    let by_colon = || text.split_once(':').map(|(name, value)| (name, value.trim_start()));
    by_equals
        .or_else(by_colon)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or("expected NAME=VALUE")
}

/// How the server turns the text of a value into its bytes.
#[derive(Clone, Copy)]
enum Encoding {
    /// With this version of the topic's schema.
    Schema(u64),
    /// With the latest version of its subject in the Schema Registry.
    Subject,
}

/// Consecutive messages, and the number of bytes that have been read up to their end.
type Chunk = (Vec<Record>, u64);
type Input = Peekable<BoxStream<'static, Result<Chunk, LineError>>>;

/// The state of one run. After a failure nothing more is sent, but the outstanding answers are awaited.
struct Run {
    input: Input,
    /// `None` while a person types the input.
    progress: Option<Progress>,
    file_bytes: Option<u64>,
    sent: u64,
    durable: u64,
    /// The failure with the lowest line number.
    failure: Option<LineError>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Outgoing<'a> {
    payload: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    null_value: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    properties: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time: Option<u64>,
}

impl<'a> Outgoing<'a> {
    fn new(record: &'a Record, payload: &'a str) -> Self {
        Self {
            payload,
            null_value: record.is_null,
            key: record.key.as_deref(),
            properties: &record.properties,
            event_time: record.event_time,
        }
    }
}

/// The result of one message, in both APIs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    error_code: u8,
    error_msg: Option<String>,
}

impl Args {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let (reader, file_bytes) = self.open()?;
        let mut input = self.read(reader)?;
        let encoding = if self.raw { None } else { self.encoding(client, &mut input).await? };
        if encoding.is_some() && self.batch {
            return Err(coded(
                Code::UNSUPPORTED,
                "messages with a schema cannot be batched. Drop --batch, or add --raw",
            ));
        }
        let is_typed = file_bytes.is_none() && std::io::stdin().is_terminal();
        let progress = (!is_typed).then(Progress::counting);
        let mut run = Run { input, progress, file_bytes, sent: 0, durable: 0, failure: None };
        let outcome = match encoding {
            Some(encoding) => run.over_http(client, &self.topic, encoding).await,
            None => run.over_websocket(client, &self.topic, self.batch).await,
        };
        let Run { sent, durable, failure, progress, .. } = run;
        drop(progress);
        let mut summary = format!("Published {} to {}", plural(durable, "message"), self.topic);
        if sent > durable {
            summary += &format!("; {} more may have been stored", sent - durable);
        }
        match (outcome, failure) {
            (Err(error), _) if sent == 0 => Err(error),
            (Err(error), _) => Err(anyhow!("{}. {summary}", error.to_string().trim_end_matches('.'))),
            (Ok(()), Some(LineError { line, code, reason })) => {
                Err(coded(code, format_args!("line {line}: {}. {summary}", reason.trim_end_matches('.'))))
            }
            (Ok(()), None) => {
                note(summary + ".");
                Ok(())
            }
        }
    }

    /// The input, and its size if that is known.
    fn open(&self) -> Result<(Box<dyn std::io::Read + Send>, Option<u64>)> {
        if !self.message.is_empty() {
            let lines: String =
                self.message.iter().map(|text| format!("{}\n", json!({ "value": text }))).collect();
            let bytes = lines.len() as u64;
            return Ok((Box::new(std::io::Cursor::new(lines)), Some(bytes)));
        }
        let advice = "The argument after the topic is a file. To publish a text, pass it with --message";
        input::open(self.file.as_deref()).map_err(|error| anyhow!("{error}. {advice}"))
    }

    async fn has_subject(&self, client: &Client, subject: &str) -> Result<bool> {
        let versions =
            Resource::registry(self.topic.namespace()).at("subjects").named(subject).at("versions");
        match client.get::<Vec<u32>>(&versions).await {
            // The second status is that of a name that no subject can have.
            Err(error)
                if matches!(
                    status_of(&error),
                    Some(StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY)
                ) =>
            {
                Ok(false)
            }
            Err(error)
                if is_unsupported(&error)
                    || status_of(&error).is_some_and(|status| status.is_client_error()) =>
            {
                note(format_args!("Cannot check for the subject {subject}, so it is not used: {error}"));
                Ok(false)
            }
            answer => Ok(self.topic.is_persistent() && !answer?.is_empty()),
        }
    }

    /// `None` if the values are published as they are.
    async fn encoding(&self, client: &Client, input: &mut Input) -> Result<Option<Encoding>> {
        let schema: Option<SchemaInfo> =
            unless(StatusCode::NOT_FOUND, client.get(&Resource::schemas(&self.topic).at("schema")).await)?;
        let schema = schema.filter(|schema| !matches!(schema.kind.as_deref(), Some("NONE" | "BYTES")));
        let subject = format!("{}-value", self.topic.base_local());
        if !self.has_subject(client, &subject).await? {
            return Ok(schema.map(|schema| Encoding::Schema(schema.version)));
        }
        let of_keys = format!("{}-key", self.topic.base_local());
        if self.key.is_some() && self.has_subject(client, &of_keys).await? {
            note(format_args!(
                "The key is published as text. Consumers that use the subject {of_keys} will fail on it."
            ));
        }
        if let Some(schema) = schema {
            note(format_args!(
                "The values are encoded with the topic's schema. Consumers that use the subject {subject} can read them \
                 only if the topic has the policy schema-conversion."
            ));
            return Ok(Some(Encoding::Schema(schema.version)));
        }
        // A serializer's record starts with a zero byte, and JSON never does. `consume` may have written this input.
        let first = Pin::new(input).peek().await.and_then(|chunk| chunk.as_ref().ok());
        let first = first.and_then(|(records, _)| records.iter().find(|record| !record.is_null));
        Ok(first.is_none_or(|record| !record.value.starts_with(&[0])).then_some(Encoding::Subject))
    }

    /// Parses the input on its own thread, which nothing joins because it may wait for input forever. A chunk
    /// ends when more input must be read, so that slow input is published at once.
    fn read(&self, reader: Box<dyn std::io::Read + Send>) -> Result<Input> {
        let Self { key, property, .. } = self.clone();
        let format = if self.message.is_empty() { self.format } else { Format::Json };
        let (sender, mut receiver) = mpsc::channel(2);
        std::thread::Builder::new().name("input".to_owned()).spawn(move || {
            let mut records = Records::new(reader, format);
            let mut chunk = Vec::new();
            let end = loop {
                let mut record = match records.next() {
                    Some(Ok(record)) => record,
                    end => break end.and_then(Result::err),
                };
                record.key = record.key.or_else(|| key.clone());
                for (name, value) in &property {
                    record.properties.entry(name.clone()).or_insert_with(|| value.clone());
                }
                chunk.push(record);
                if chunk.len() == CHUNK_MAX || !records.is_ready() {
                    sender.blocking_send(Ok((std::mem::take(&mut chunk), records.bytes_read))).ok()?;
                }
            };
            sender.blocking_send(Ok((chunk, records.bytes_read))).ok()?;
            sender.blocking_send(Err(end?)).ok()
        })?;
        Ok(futures::stream::poll_fn(move |context| receiver.poll_recv(context)).boxed().peekable())
    }
}

impl Run {
    /// Returns the messages of a chunk, or `None` at the end of the input and at a malformed line.
    fn accept(&mut self, chunk: Option<Result<Chunk, LineError>>) -> Option<Vec<Record>> {
        let (records, bytes_read) = chunk?.map_err(|error| self.fail(error)).ok()?;
        if let Some(progress) = &mut self.progress {
            progress.update(
                bytes_read,
                self.file_bytes,
                format!("{} published", plural(self.durable, "message")),
            );
        }
        Some(records)
    }

    fn fail(&mut self, error: LineError) {
        self.failure = self.failure.take().filter(|first| first.line <= error.line).or(Some(error));
    }

    fn answered(&mut self, line: u64, answer: Answer) {
        match answer.error_code {
            0 => self.durable += 1,
            _ => self.fail(LineError {
                line,
                code: Code::PERSISTENCE,
                reason: answer.error_msg.unwrap_or_default(),
            }),
        }
    }

    async fn over_websocket(&mut self, client: &Client, topic: &TopicName, batch: bool) -> Result<()> {
        let resource =
            Resource::topic_in("/ws/v2/producer", topic).with("messageRoutingMode", "RoundRobinPartition");
        let resource = resource.with("batchingEnabled", batch).with("maxPendingMessages", WINDOW);
        let name = format!("{OPERATOR_PRODUCER}{:x}", Rng::from_system().next_u64());
        let resource = resource.with("producerName", name);
        let (mut writer, mut reader) = client.websocket(&resource).await?.split();
        // Answers must be read while a write waits, because the broker stops reading when they pile up.
        let (frames, mut queued) = mpsc::channel::<Vec<String>>(1);
        let write = async move {
            while let Some(chunk) = queued.recv().await {
                writer.send_all(&mut futures::stream::iter(chunk).map(|frame| Ok(frame.into()))).await?;
            }
            Ok::<_, tokio_tungstenite::tungstenite::Error>(())
        };
        // After a failed write, the reader reports why the connection has ended.
        let mut write = std::pin::pin!(futures::FutureExt::fuse(write));
        let mut lines = VecDeque::new();
        let mut has_input = true;
        let mut slot = None;
        loop {
            let is_sending = has_input && self.failure.is_none();
            if !is_sending && lines.is_empty() {
                return Ok(());
            }
            tokio::select! {
                biased;
                answer = tokio::time::timeout(TIMEOUT, receive(&mut reader)) => match (answer, lines.pop_front()) {
                    (Ok(answer), Some(line)) => self.answered(line, answer?),
                    (Ok(answer), None) => drop(answer?),
                    (Err(_), Some(_)) => return Err(coded(Code::TIMED_OUT, "the broker has stopped answering")),
                    (Err(_), None) => {}
                },
                _ = &mut write => {}
                Ok(free) = frames.reserve(), if slot.is_none() => slot = Some(free),
                chunk = self.input.next(), if is_sending && slot.is_some() && lines.len() < WINDOW => {
                    let records = self.accept(chunk);
                    has_input = records.is_some();
                    let records = records.unwrap_or_default();
                    lines.extend(records.iter().map(|record| record.line));
                    self.sent += records.len() as u64;
                    let frame = |it: &Record| serde_json::to_string(&Outgoing::new(it, &STANDARD.encode(&it.value)));
                    let chunk = records.iter().map(frame).collect::<Result<_, _>>()?;
                    slot.take().into_iter().zip([chunk]).for_each(|(slot, chunk)| slot.send(chunk));
                }
            }
        }
    }

    async fn over_http(&mut self, client: &Client, topic: &TopicName, encoding: Encoding) -> Result<()> {
        let resource = Resource::topic_in("/topics", topic);
        while self.failure.is_none() {
            let chunk = self.input.next().await;
            let Some(records) = self.accept(chunk) else { break };
            // A refused request stores nothing, so halving it finds the first invalid line.
            let mut parts = vec![&records[..]];
            while let Some(part) = parts.pop().filter(|part| !part.is_empty() && self.failure.is_none()) {
                match self.post(client, &resource, encoding, part).await? {
                    Ok(()) => {}
                    Err(reason) if part.len() == 1 => {
                        self.fail(LineError { line: part[0].line, code: Code::BAD_REQUEST, reason })
                    }
                    Err(_) => parts.extend([&part[part.len() / 2..], &part[..part.len() / 2]]),
                }
            }
        }
        Ok(())
    }

    /// Publishes messages in one request. The inner error says why one of them is invalid.
    async fn post(
        &mut self,
        client: &Client,
        resource: &Resource,
        encoding: Encoding,
        records: &[Record],
    ) -> Result<Result<(), String>> {
        let messages = records.iter().map(|it| Some(Outgoing::new(it, str::from_utf8(&it.value).ok()?)));
        let Some(messages) = messages.collect::<Option<Vec<_>>>() else {
            return Ok(Err(
                "the topic has a schema, but the value is not text; --raw publishes any bytes".to_owned()
            ));
        };
        let mut request = match encoding {
            Encoding::Schema(version) => json!({ "schemaVersion": version, "messages": messages }),
            Encoding::Subject => json!({ "useSubject": true, "messages": messages }),
        };
        // The server adds a unique id.
        request["producerName"] = format!("{OPERATOR_PRODUCER}http").into();
        let ProduceResponse { message_publish_results, .. } =
            match client.exchange(Method::POST, resource, &request).await {
                Ok(answers) => answers,
                Err(error) => match status_of(&error) {
                    Some(StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE) => {
                        let advice = if matches!(encoding, Encoding::Subject) { RAW_ADVICE } else { "" };
                        return Ok(Err(format!("{}{advice}", reason_of(&error).trim_end_matches('.'))));
                    }
                    Some(StatusCode::NOT_IMPLEMENTED) => {
                        return Err(anyhow!("{error}. Pass --raw to publish encoded values"));
                    }
                    Some(status) if status.is_client_error() => return Err(error),
                    _ => {
                        self.sent += records.len() as u64;
                        return Err(error);
                    }
                },
            };
        self.sent += records.len() as u64;
        for (record, result) in records.iter().zip(message_publish_results) {
            let PublishResult { error_code, error_msg, .. } = result;
            self.answered(record.line, Answer { error_code, error_msg });
        }
        Ok(Ok(()))
    }
}
