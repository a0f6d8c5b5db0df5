//! The operations on one log. All work from any broker, are cancel-safe, and retry until the log is deleted.

use super::layout::Layout;
use super::owner::Partitions;
use super::reader::Reader;
use super::rerouting::Rerouting;
use super::route::Route;
use super::routing::{self, Routing, partition_of};
use super::rules::{self, Rule};
use super::settings::Settings;
use super::types::{Batch, Floor, Hold, LogError, Receipt, RetainedPage, Stored};
use super::wire::Request;
use super::writer::{Reserved, Writer};
use crate::format::{EntryBuilder, Once};
use crate::message::{Ends, Message};
use crate::names::{has_wildcard, is_broker_only};
use futures::{FutureExt as _, TryFutureExt as _};
use geminga_bookie_client::entry::Kind;
use geminga_broker_auth::mqtt_filter::matches;
use geminga_broker_catalog::{PartitionedTopicMetadata, Policies};
use geminga_broker_gateway::state_table::Shard;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::quota::Arrival;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TopicName;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The most indexes in one request.
const FETCH_MAX: usize = 1024;

/// The writers and readers of a partitioned topic.
struct Topic {
    name: TopicName,
    layout: Layout,
    writers: Vec<Arc<Writer>>,
    readers: Vec<Arc<Reader>>,
    ended: CancellationToken,
}

impl Topic {
    fn new(local: &Arc<Partitions>, name: TopicName, layout: Layout, ended: CancellationToken) -> Self {
        let core = local.core();
        let route =
            |id| Arc::new(Route { core: core.clone(), local: local.clone(), id, ended: ended.child_token() });
        let routes = layout.partition_ids(&name).map(route);
        let (writers, readers) = routes.map(|route| (Writer::new(route.clone()), Reader::new(route))).unzip();
        Self { name, layout, writers, readers, ended }
    }

    /// Ends all operations if the topic has been deleted.
    fn check_exists(&self, core: &Arc<Core>) -> bool {
        if Layout::find(core.catalog(), &self.name) != Some(self.layout) {
            self.ended.cancel();
        }
        !self.ended.is_cancelled()
    }

    /// A copy uses all partitions.
    fn copy_writer(&self, message: &Message) -> Arc<Writer> {
        self.writers[partition_of(&message.topic, self.layout.partitions) as usize].clone()
    }
}

#[derive(Default)]
struct Copies {
    /// The source of `rules` and `settings`.
    policies: Option<Arc<Policies>>,
    /// The source of the log's routing.
    record: Option<Arc<PartitionedTopicMetadata>>,
    rules: Vec<Rule>,
    settings: Settings,
    topics: HashMap<TopicName, Topic>,
}

/// The messages of one namespace.
pub(crate) struct Log {
    local: Arc<Partitions>,
    topic: Topic,
    copies: RwLock<Copies>,
    routing: watch::Sender<Arc<Routing>>,
    /// That of `routing`, for a check without a lock.
    generation: AtomicU32,
}

impl Log {
    pub(super) fn new(local: Arc<Partitions>, name: TopicName, layout: Layout) -> Self {
        let topic = Topic::new(&local, name, layout, local.core().tasks().token().child_token());
        let routing = watch::Sender::new(Arc::new(Routing::first(layout.partitions)));
        Self { local, topic, copies: RwLock::default(), routing, generation: AtomicU32::new(0) }
    }

    /// Applies changes of the metadata. Returns `false` if the log has been deleted.
    pub(super) fn refresh(&self) -> bool {
        let core = self.local.core();
        let namespace = self.topic.name.namespace();
        let copies = &mut *self.copies.write();
        let policies = core.catalog().policies(namespace);
        if policies.as_ref().map(Arc::as_ptr) != copies.policies.as_ref().map(Arc::as_ptr) {
            copies.rules = policies.iter().flat_map(|it| rules::parse(namespace, &it.properties)).collect();
            copies.policies = policies;
        }
        copies.settings = copies.policies.as_ref().map(|it| Settings::new(it)).unwrap_or_default();
        copies.topics.retain(|_, topic| topic.check_exists(core));
        if let Some(record) = core.catalog().partitioned(&self.topic.name)
            && copies.record.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &record))
        {
            let routing = Routing::of(&record.properties, self.partitions());
            self.generation.store(routing.generation, Relaxed);
            self.routing.send_replace(Arc::new(routing));
            copies.record = Some(record);
        }
        self.topic.check_exists(core)
    }

    /// The number of active partitions that an administrator wants instead of the current one.
    fn requested_change(&self, current: &Routing) -> Option<u32> {
        let requested =
            self.copies.read().policies.as_deref().and_then(routing::requested)?.min(self.partitions());
        (requested != current.active && self.local.core().has_level(Level::MQTT_ROUTING)).then_some(requested)
    }

    pub(super) fn needs_rerouting(&self) -> bool {
        let current = self.routing.borrow().clone();
        current.is_changing || self.requested_change(&current).is_some()
    }

    /// Begins or finishes a change of the routing, if this broker owns the first partition.
    pub(super) async fn reroute(&self) -> Result<(), LogError> {
        if !self.reader(0)?.is_local().await? {
            return Ok(());
        }
        let current = &*self.routing.borrow().clone();
        let namespaces = self.local.core().catalog();
        let change = Rerouting { namespaces, topic: &self.topic.name, readers: &self.topic.readers, current };
        match self.requested_change(current) {
            _ if current.is_changing => change.finish().await,
            Some(active) => change.begin(active).await,
            None => Ok(()),
        }
    }

    /// Waits while the routing changes.
    pub(crate) async fn routing(&self) -> Result<Arc<Routing>, LogError> {
        let mut routing = self.routing.subscribe();
        let settled = self.topic.ended.run_until_cancelled(routing.wait_for(|it| !it.is_changing)).await;
        let settled = settled.and_then(Result::ok).map(|it| it.clone());
        settled.ok_or_else(|| self.topic.readers[0].end_reason())
    }

    pub(crate) fn is_current(&self, routing: &Routing) -> bool {
        self.generation.load(Relaxed) == routing.generation
    }

    pub(super) fn has_appends(&self) -> bool {
        self.copies
            .read()
            .topics
            .values()
            .chain([&self.topic])
            .flat_map(|it| &it.writers)
            .any(|it| it.has_appends())
    }

    pub(super) fn shrink(&self) {
        self.topic.readers.iter().for_each(|reader| reader.shrink());
    }

    /// Changes when the topic is deleted and created again, which invalidates all indexes.
    pub(crate) fn id(&self) -> u64 {
        self.topic.layout.id
    }

    pub(crate) fn partitions(&self) -> u32 {
        self.topic.layout.partitions
    }

    pub(crate) fn settings(&self) -> Settings {
        self.copies.read().settings
    }

    /// The messages of earlier generations, and those that this broker has confirmed so far. One partition has its order
    /// without the latter.
    pub(crate) fn confirmed(&self, routing: &Routing) -> Ends {
        if routing.active == 1 {
            return routing.earlier();
        }
        let starts = routing.starts.iter().copied().chain(std::iter::repeat(0));
        Ends::new(self.topic.writers.iter().zip(starts).map(|(writer, start)| writer.confirmed().max(start)))
    }

    /// Waits for room, then queues a message. Messages of one topic name are stored in the order in which they were
    /// queued. Each call stores its message once; all calls with the same `once` together store one.
    /// If the publisher's `shard` ends first, the message may or may not be stored.
    ///
    /// The message must follow at least [`Routing::earlier`]. It can fail if `routing` has been replaced.
    pub(crate) async fn append_routed(
        &self,
        routing: &Routing,
        shard: &Arc<Shard>,
        message: &Message,
        once: Option<Once>,
    ) -> Receipt {
        self.try_append(routing, Some(shard), message, once, Arrival::New)
            .await
            .unwrap_or_else(Receipt::failed)
    }

    /// Like [`Self::append_routed`], for a message that follows all that this broker has confirmed.
    pub(crate) async fn append(&self, shard: &Arc<Shard>, message: &Message, once: Option<Once>) -> Receipt {
        self.append_last(Some(shard), message, once, Arrival::New).await.unwrap_or_else(Receipt::failed)
    }

    /// Like [`Self::append`], for a delayed message that is due.
    pub(crate) async fn append_due(
        &self,
        shard: &Arc<Shard>,
        message: &Message,
        once: Option<Once>,
    ) -> Receipt {
        self.append_last(Some(shard), message, once, Arrival::Moved).await.unwrap_or_else(Receipt::failed)
    }

    /// Like [`Self::append`], for a message from AMQP or from an administrator. It follows only earlier generations.
    pub(super) async fn append_bridged(&self, message: &Message, arrival: Arrival) -> Receipt {
        self.append_last(None, message, None, arrival).await.unwrap_or_else(Receipt::failed)
    }

    async fn append_last(
        &self,
        shard: Option<&Arc<Shard>>,
        message: &Message,
        once: Option<Once>,
        arrival: Arrival,
    ) -> Result<Receipt, LogError> {
        let routing = self.routing().await?;
        let after = if shard.is_some() { self.confirmed(&routing) } else { routing.earlier() };
        self.try_append(&routing, shard, &Message { after, ..message.clone() }, once, arrival).await
    }

    async fn try_append(
        &self,
        routing: &Routing,
        shard: Option<&Arc<Shard>>,
        message: &Message,
        once: Option<Once>,
        arrival: Arrival,
    ) -> Result<Receipt, LogError> {
        let is_copied = |rule: &&Rule| matches(&rule.filter, &message.topic);
        let (targets, is_bridged): (Vec<_>, _) = {
            let copies = self.copies.read();
            (
                copies.rules.iter().filter(is_copied).map(|it| it.topic.clone()).collect(),
                copies.settings.is_bridged,
            )
        };
        let mut copies = Vec::new();
        for target in targets {
            copies.push(Box::pin(self.reserve_copy(target, message)).await?);
        }
        let writer = self.topic.writers[routing.partition_of(&message.topic) as usize].clone();
        let entry = EntryBuilder::of(message).in_generation(routing.generation);
        let original = writer.reserve(entry).await.append(shard, once, arrival);
        let stored = |copy: Reserved| {
            copy.append(shard, once, arrival).map(|it| it.unwrap_or(Err(LogError::Unavailable))).boxed()
        };
        let mut copies: Vec<_> = copies.into_iter().map(stored).collect();
        if is_bridged && shard.is_some() && !message.is_system {
            let passed = self.local.core().bridge().publish(
                Kind::Amqp,
                self.topic.name.namespace(),
                message.to_bridged(arrival),
            );
            copies.push(Box::pin(passed).await.err_into().boxed());
        }
        Ok(Receipt { original, copies })
    }

    async fn reserve_copy(&self, target: TopicName, message: &Message) -> Result<Reserved, LogError> {
        let known = self.copies.read().topics.get(&target).map(|topic| topic.copy_writer(message));
        let writer = match known {
            Some(writer) => writer,
            None => {
                let layout = self.local.find_or_create(&target).await?;
                let topic = Topic::new(&self.local, target.clone(), layout, self.topic.ended.child_token());
                self.copies.write().topics.entry(target).or_insert(topic).copy_writer(message)
            }
        };
        Ok(writer.reserve(EntryBuilder::of(message)).await)
    }

    fn reader(&self, partition: u32) -> Result<&Arc<Reader>, LogError> {
        self.topic.readers.get(partition as usize).ok_or(LogError::Deleted)
    }

    /// The index after all messages that were confirmed before the call.
    pub(crate) async fn end(&self, partition: u32) -> Result<u64, LogError> {
        Ok(self.reader(partition)?.ask(Request::End).await?.next)
    }

    /// Waits until the partition has grown beyond `from`, and reads from there.
    pub(crate) async fn read(&self, partition: u32, from: u64) -> Result<Batch, LogError> {
        let Batch { messages, next } = self.reader(partition)?.read(from).await?;
        Ok(self.batch(partition, messages, next))
    }

    /// Applies the namespace's settings and the topic's policies to the result of a read.
    fn batch(&self, partition: u32, messages: Vec<Arc<Stored>>, next: u64) -> Batch {
        let mut messages = self.without_forgeries(messages);
        let mut delayed = messages.iter_mut().filter(|it| it.message.deliver_at_ms > 0).peekable();
        if delayed.peek().is_some() && !self.delays_delivery(partition) {
            delayed.for_each(|it| Arc::make_mut(it).message.deliver_at_ms = 0);
        }
        Batch { messages, next }
    }

    fn delays_delivery(&self, partition: u32) -> bool {
        let name = &self.topic.name;
        Session::internal(self.local.core(), name.namespace()).delays_delivery(&name.partition(partition))
    }

    /// Other protocols can write any key, but only the broker may publish statistics and events.
    fn without_forgeries(&self, mut messages: Vec<Arc<Stored>>) -> Vec<Arc<Stored>> {
        if self.settings().has_extensions {
            messages.retain(|it| it.message.is_system || !is_broker_only(&it.message.topic));
        }
        messages
    }

    /// Reads at least the first of some ascending indexes. Those below `next` without a message are deleted.
    pub(crate) async fn fetch(&self, partition: u32, indexes: &[u64]) -> Result<Batch, LogError> {
        let indexes = &indexes[..indexes.len().min(FETCH_MAX)];
        let response = self.reader(partition)?.ask(Request::Fetch { indexes: indexes.to_vec() }).await?;
        let next = response.next;
        let messages = response.messages(|at| at < next && indexes.binary_search(&at).is_ok());
        Ok(self.batch(partition, messages, next))
    }

    /// Where the queued messages of a partition start.
    pub(crate) async fn floor(&self, partition: u32) -> Result<Floor, LogError> {
        let response = self.reader(partition)?.ask(Request::Fetch { indexes: Vec::new() }).await?;
        Ok(Floor {
            index: response.next,
            time_ms: response.expired_ms,
            message_bytes: response.message_bytes,
        })
    }

    /// Durably replaces a shard's hold, unless a later call has done so, and returns the partition's end.
    pub(crate) async fn hold(&self, partition: u32, shard: &Shard, hold: Hold) -> Result<u64, LogError> {
        let stamp = (shard.epoch(), self.local.core().next_id());
        Ok(self.reader(partition)?.ask(Request::Hold { shard: shard.id().index, stamp, hold }).await?.next)
    }

    /// The next retained messages that match a filter. Their entries may have been trimmed from the log.
    pub(crate) async fn retained(
        &self,
        routing: &Routing,
        partition: u32,
        filter: &str,
        after: Option<&str>,
    ) -> Result<RetainedPage, LogError> {
        if partition >= routing.active || (!has_wildcard(filter) && routing.partition_of(filter) != partition)
        {
            return Ok(RetainedPage { messages: Vec::new(), resume: None });
        }
        let request = Request::Retained { filter: filter.to_owned(), after: after.map(str::to_owned) };
        let response = self.reader(partition)?.ask(request).await?.of_generation(routing.generation)?;
        let messages = self.without_forgeries(response.messages(|_| true));
        Ok(RetainedPage { messages, resume: response.resume.map(Into::into) })
    }
}
