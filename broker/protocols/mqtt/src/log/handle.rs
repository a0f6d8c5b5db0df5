//! The operations on one log. All work from any broker, are cancel-safe, and retry until the log is deleted.

use super::layout::Layout;
use super::owner::Partitions;
use super::reader::Reader;
use super::route::Route;
use super::rules::{self, Rule};
use super::settings::Settings;
use super::types::{Batch, Floor, Hold, LogError, Receipt, RetainedPage, Stored};
use super::wire::Request;
use super::writer::{Reserved, Writer};
use crate::format::{EntryBuilder, Once};
use crate::message::{Ends, Message};
use crate::names::is_broker_only;
use futures::{FutureExt as _, TryFutureExt as _};
use geminga_bookie_client::entry::Kind;
use geminga_broker_auth::mqtt_filter::matches;
use geminga_broker_catalog::Policies;
use geminga_broker_gateway::state_table::Shard;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::TopicName;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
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

    fn writer(&self, message: &Message) -> Arc<Writer> {
        self.writers[self.layout.partition_of(&message.topic) as usize].clone()
    }
}

#[derive(Default)]
struct Copies {
    /// The source of `rules` and `settings`.
    policies: Option<Arc<Policies>>,
    rules: Vec<Rule>,
    settings: Settings,
    topics: HashMap<TopicName, Topic>,
}

/// The messages of one namespace.
pub(crate) struct Log {
    local: Arc<Partitions>,
    topic: Topic,
    copies: RwLock<Copies>,
}

impl Log {
    pub(super) fn new(local: Arc<Partitions>, name: TopicName, layout: Layout) -> Self {
        let topic = Topic::new(&local, name, layout, local.core().tasks().token().child_token());
        Self { local, topic, copies: RwLock::default() }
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
        self.topic.check_exists(core)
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

    pub(crate) fn partition_of(&self, name: &str) -> u32 {
        self.topic.layout.partition_of(name)
    }

    pub(crate) fn settings(&self) -> Settings {
        self.copies.read().settings
    }

    /// The messages that this broker has confirmed so far. One partition has its order without them.
    pub(crate) fn confirmed(&self) -> Ends {
        Ends::new(self.topic.writers.iter().filter(|_| self.partitions() > 1).map(|it| it.confirmed()))
    }

    /// Waits for room, then queues a message. Messages of one topic name are stored in the order in which they were
    /// queued. Each call stores its message once; all calls with the same `once` together store one.
    /// If the publisher's `shard` ends first, the message may or may not be stored.
    pub(crate) async fn append(&self, shard: &Arc<Shard>, message: &Message, once: Option<Once>) -> Receipt {
        self.try_append(Some(shard), message, once, Arrival::New).await.unwrap_or_else(Receipt::failed)
    }

    /// Like [`Self::append`], for a delayed message that is due.
    pub(crate) async fn append_due(
        &self,
        shard: &Arc<Shard>,
        message: &Message,
        once: Option<Once>,
    ) -> Receipt {
        self.try_append(Some(shard), message, once, Arrival::Moved).await.unwrap_or_else(Receipt::failed)
    }

    /// Like [`Self::append`], for a message from AMQP or from an administrator.
    pub(super) async fn append_bridged(&self, message: &Message, arrival: Arrival) -> Receipt {
        self.try_append(None, message, None, arrival).await.unwrap_or_else(Receipt::failed)
    }

    async fn try_append(
        &self,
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
        let original =
            self.topic.writer(message).reserve(EntryBuilder::of(message)).await.append(shard, once, arrival);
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
        let known = self.copies.read().topics.get(&target).map(|topic| topic.writer(message));
        let writer = match known {
            Some(writer) => writer,
            None => {
                let layout = self.local.find_or_create(&target).await?;
                let topic = Topic::new(&self.local, target.clone(), layout, self.topic.ended.child_token());
                self.copies.write().topics.entry(target).or_insert(topic).writer(message)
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
        partition: u32,
        filter: &str,
        after: Option<&str>,
    ) -> Result<RetainedPage, LogError> {
        let request = Request::Retained { filter: filter.to_owned(), after: after.map(str::to_owned) };
        let response = self.reader(partition)?.ask(request).await?;
        let messages = self.without_forgeries(response.messages(|_| true));
        Ok(RetainedPage { messages, resume: response.resume.map(Into::into) })
    }
}
