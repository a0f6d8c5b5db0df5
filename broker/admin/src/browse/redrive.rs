//! Publishes dead letters again. A message is acknowledged on a subscription of the dead-letter topic only after
//! its copy is durable, so a failure can repeat a message but never lose it.

use super::cursor::Cursor;
use super::destination::{Destination, Destinations, GRPC_ORIGIN, REAL_SUBSCRIPTION, ReadStats, Rooms};
use super::page::PAGE_BYTES_MAX;
use super::scan::{Found, Scan};
use super::selection::Selection;
use crate::api::{ApiError, ApiFuture, Target};
use crate::backend::Backend;
use crate::response::{RestError, RestResult};
use geminga_api::RedriveResult;
use geminga_broker_catalog::reserved::{ORIGIN_PROPERTY, REDRIVE_PRODUCER};
use geminga_broker_gateway::Session;
use geminga_broker_schema::{SchemaData, SchemaVersion};
use geminga_broker_storage::cursor::state::BATCH_WORDS_MAX;
use geminga_broker_topic::{AckedId, REDRIVE_PROPERTY};
use geminga_broker_websocket::gateway::{
    EntryId as WireId, Gateway, MessageId, NewMessage, Publisher, PublisherOptions,
};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_proto::pulsar::{KeyValue, MessageMetadata};
use parking_lot::Mutex;
use prost::Message as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The property that names the dead letter of which a message is a copy.
const REDRIVEN_FROM: &str = "REDRIVEN_FROM";
/// The properties with which clients count retries. A copy lacks them, so that its retries start again.
const RETRY_PROPERTIES: [&str; 9] = [
    ORIGIN_PROPERTY,
    REDRIVEN_FROM,
    REAL_SUBSCRIPTION,
    GRPC_ORIGIN,
    "rocketmq.system.reconsumed",
    "ORIGIN_MESSAGE_ID",
    "ORIGIN_MESSAGE_IDY_TIME",
    "RECONSUMETIMES",
    "DELAY_TIME",
];
/// Below the time that a forwarding broker waits for the answer.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);
/// After this time, a request that a publish rate slows leaves its remaining messages to the next request.
const PUBLISH_TIME_MAX: Duration = Duration::from_secs(5);

/// The partitions and subscriptions that this broker is redriving. Two requests would send the same messages.
#[derive(Clone, Default)]
pub(crate) struct RunningRedrives(Arc<Mutex<BTreeSet<(TopicName, SubscriptionName)>>>);

struct Running(RunningRedrives, (TopicName, SubscriptionName));

impl Drop for Running {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// One request on one partition of a dead-letter topic.
pub(crate) struct Redrive {
    pub(crate) backend: Backend,
    pub(crate) session: Session,
    pub(crate) running: RunningRedrives,
    pub(crate) gateway: Gateway,
    pub(crate) topic: TopicName,
    pub(crate) subscription: SubscriptionName,
    pub(crate) selection: Selection,
    pub(crate) from: Cursor,
    /// The partition's end when the redrive began. Copies that fail again arrive after it.
    pub(crate) until: Position,
    /// Only the message at `from` is selected.
    pub(crate) is_single: bool,
    pub(crate) limit: usize,
    pub(crate) to: Option<TopicName>,
    pub(crate) to_subscription: Option<SubscriptionName>,
    pub(crate) rooms: Rooms,
    pub(crate) is_dry_run: bool,
    pub(crate) read_stats: ReadStats,
    /// Acknowledges messages, even if the partition has moved since they were read.
    pub(crate) record: Box<dyn Fn(Vec<Redriven>) -> ApiFuture<'static, ()> + Send + Sync>,
}

impl Redrive {
    pub(crate) async fn run(self) -> RestResult<RedriveResult> {
        let _running = (!self.is_dry_run).then(|| self.start()).transpose()?;
        let (letters, mut result) = self.select().await?;
        // The messages for each destination, in their order.
        let mut groups: BTreeMap<_, Vec<Found>> = BTreeMap::new();
        let mut destinations = Destinations {
            backend: &self.backend,
            session: &self.session,
            read_stats: &self.read_stats,
            source: &self.topic,
            to: self.to.as_ref(),
            to_subscription: self.to_subscription.as_ref(),
            rooms: self.rooms.clone(),
            known: BTreeMap::new(),
        };
        for letter in letters {
            let copy = self.copy(&letter);
            let found = match self.defect(&letter, &copy) {
                Some(reason) => Err(reason),
                None => destinations.find(&letter, copy.metadata.encoded_len() + copy.payload.len()).await?,
            };
            match found {
                Ok(to) => groups.entry(to).or_default().push(letter),
                Err(reason) => *result.skipped.entry(reason).or_default() += 1,
            }
        }
        // A redrive that sends nothing, such as one on the wrong topic, must not leave a subscription behind.
        if !self.is_dry_run && !groups.is_empty() {
            self.prepare_subscription().await?;
        }
        let until = Instant::now() + PUBLISH_TIME_MAX;
        let mut left = groups.values().map(Vec::len).sum::<usize>();
        for (to, letters) in groups {
            let schema_of = |letter: &Found| letter.message.metadata.schema_version.clone();
            for run in letters.chunk_by(|a, b| schema_of(a) == schema_of(b)) {
                let sent = if self.is_dry_run { Ok(run.len()) } else { self.publish(&to, run, until).await };
                let sent = sent.map_err(|error| {
                    let reason = format!(
                        "cannot redrive to {}: {}. Repeat the request to continue",
                        to.topic, error.reason
                    );
                    RestError::new(error.status, reason)
                })?;
                *result.redriven.entry(to.topic.to_string()).or_default() += sent as u64;
                left -= sent;
                if left > 0 && !self.is_dry_run && Instant::now() >= until {
                    // The next request scans the same messages, without those that are now acknowledged.
                    let scanned = result.redriven.values().sum();
                    let next = Some(self.from.to_string());
                    let rooms = self.rooms.clone();
                    return Ok(RedriveResult { scanned, next, rooms, skipped: BTreeMap::new(), ..result });
                }
            }
        }
        Ok(RedriveResult { rooms: destinations.rooms, ..result })
    }

    /// Creates the subscription if it is missing, and marks it so that it does not expire.
    async fn prepare_subscription(&self) -> Result<(), ApiError> {
        let backend = &self.backend;
        let topic = &self.topic;
        let name = &self.subscription;
        let mut mark = BTreeMap::from([(REDRIVE_PROPERTY.to_owned(), "true".to_owned())]);
        match backend.create_subscription(topic, name, Target::Earliest, mark.clone()).await {
            Err(ApiError::Conflict(_)) => {}
            created => return created,
        }
        let mut properties = backend.subscription_properties(topic, name).await?;
        if properties.contains_key(REDRIVE_PROPERTY) {
            return Ok(());
        }
        properties.append(&mut mark);
        backend.set_subscription_properties(topic, name, properties).await
    }

    fn start(&self) -> RestResult<Running> {
        let key = (self.topic.clone(), self.subscription.clone());
        if !self.running.0.lock().insert(key.clone()) {
            let code = Code::CONFLICT;
            return Err(RestError::conflict(format!(
                "{code}: a redrive of {} is running. Wait for it",
                self.topic
            )));
        }
        Ok(Running(self.running.clone(), key))
    }

    async fn select(&self) -> RestResult<(Vec<Found>, RedriveResult)> {
        let backend = &self.backend;
        let topic = &self.topic;
        let name = &self.subscription;
        let exists = backend.subscriptions(topic).await?.iter().any(|known| known == name.as_str());
        let mut scan = Scan::new(backend, topic, exists.then_some(name), &self.selection);
        scan.starts_at_once = self.is_single;
        let mut letters = Vec::new();
        let mut bytes = 0;
        let at = self.from.position;
        let collect = |found: Found| {
            let MessageId { entry, batch, .. } = found.message.id;
            let is_other = (position(entry), batch.map_or(0, |(index, _)| index)) != (at, self.from.index);
            if letters.len() >= self.limit || bytes >= PAGE_BYTES_MAX || (self.is_single && is_other) {
                return ControlFlow::Break(());
            }
            bytes += found.message.payload.len();
            letters.push(found);
            ControlFlow::Continue(())
        };
        let stop = scan.forward(self.from, Some(self.until), collect).await?;
        let next = (stop.has_more && !self.is_single).then(|| stop.next.to_string());
        Ok((letters, RedriveResult { scanned: scan.scanned, next, ..Default::default() }))
    }

    /// Why a message cannot be sent anywhere.
    fn defect(&self, letter: &Found, copy: &NewMessage) -> Option<String> {
        let unreadable =
            letter.unreadable.as_ref().map(|reason| format!("the message cannot be read: {reason}"));
        let is_too_large = Publisher::check_size(&self.gateway, copy).is_err();
        unreadable.or_else(|| is_too_large.then(|| "the message exceeds the maximum message size".to_owned()))
    }

    fn copy(&self, Found { message, .. }: &Found) -> NewMessage {
        let old = &message.metadata;
        let kept =
            old.properties.iter().filter(|property| !RETRY_PROPERTIES.contains(&property.key.as_str()));
        let origin = KeyValue { key: REDRIVEN_FROM.to_owned(), value: message.id.to_string() };
        let metadata = MessageMetadata {
            properties: kept.cloned().chain([origin]).collect(),
            partition_key: old.partition_key.clone(),
            partition_key_b64_encoded: old.partition_key_b64_encoded,
            ordering_key: old.ordering_key.clone(),
            event_time: old.event_time,
            null_value: old.null_value,
            ..Default::default()
        };
        NewMessage { metadata, payload: message.payload.clone() }
    }

    async fn schema(&self, letter: &Found) -> RestResult<Option<SchemaData>> {
        let bytes = letter.message.metadata.schema_version.as_deref();
        let Some(version) = bytes.and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes) else {
            return Ok(None);
        };
        let stored = self.backend.0.schemas().get(&self.topic.base(), SchemaVersion(version)).await?;
        let missing =
            || RestError::precondition(format!("{} has no schema of version {version}", self.topic));
        Ok(Some(stored.ok_or_else(missing)?.schema))
    }

    /// Publishes messages of one schema version, and acknowledges those that are durable. Returns their number.
    async fn publish(&self, to: &Destination, letters: &[Found], until: Instant) -> RestResult<usize> {
        let schema = self.schema(&letters[0]).await?;
        // Each producer needs its own name.
        let gateway = self.gateway.with_new_id();
        let addressee = to.subscription.as_ref().map(|name| format!(":{name}")).unwrap_or_default();
        let options = PublisherOptions {
            name: Some(format!("{REDRIVE_PRODUCER}{:x}{addressee}", gateway.id)),
            schema,
            send_timeout: Some(SEND_TIMEOUT),
            ..Default::default()
        };
        let mut publisher = Publisher::open(gateway, to.partition.clone(), options).await?;
        let results =
            publisher.send_all(letters.iter().map(|letter| self.copy(letter)).collect(), Some(until)).await;
        publisher.close().await;
        let sent = letters.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let ids = sent.flat_map(|(letter, _)| entries_of(letter)).collect();
        (self.record)(ids)
            .await
            .map_err(|error| ApiError::Unavailable(format!("copies were sent but not recorded: {error}")))?;
        Ok(results.into_iter().try_fold(0, |sent, result| result.map(|_| sent + 1))?)
    }
}

fn position(WireId(ledger, entry): WireId) -> Position {
    Position::new(LedgerId(ledger), EntryId(entry))
}

/// An entry, or one message of a batch, whose copy is durable.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Redriven {
    ledger_id: u64,
    entry_id: u64,
    /// The message's index and the size of its batch.
    batch: Option<[u32; 2]>,
}

impl Redriven {
    /// Whether one redrive request can have sent these messages.
    pub(crate) fn are_valid(all: &[Self]) -> bool {
        let mut batches = all.iter().filter_map(|it| it.batch).enumerate();
        batches.all(|(nth, [index, size])| {
            nth < super::MESSAGES_MAX && index < size && size as usize <= BATCH_WORDS_MAX * 64
        })
    }

    pub(crate) fn acked_id(&self) -> AckedId {
        let [index, size] = self.batch.unwrap_or_default();
        let mut ack_set: Vec<_> =
            (0..size).step_by(64).map(|first| u64::MAX >> (64 - (size - first).min(64))).collect();
        if let Some(word) = ack_set.get_mut(index as usize / 64) {
            *word &= !(1 << (index % 64));
        }
        AckedId { position: position(WireId(self.ledger_id, self.entry_id)), batch_size: size, ack_set }
    }
}

/// A message's chunks, its entry, or its place in a batch.
fn entries_of(Found { message, .. }: &Found) -> impl Iterator<Item = Redriven> {
    let whole = |WireId(ledger_id, entry_id)| Redriven { ledger_id, entry_id, batch: None };
    let own = Redriven { batch: message.id.batch.map(Into::into), ..whole(message.id.entry) };
    message.chunks.iter().copied().map(whole).chain([own])
}
