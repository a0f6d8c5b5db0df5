//! The topics of each namespace as Kafka clients see them: names, ids, partitions and settings.
//!
//! Existing topics are served from memory. A name is reported as unknown only after a read of the metadata store.

pub(crate) use crate::configs::TopicSettings;
use crate::refusal::UNAVAILABLE;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_catalog::{NamespaceError, TopicDescription, TopicDirectory, TopicRecord, kafka_configs};
use geminga_broker_gateway::topology::Topology;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::TopicError;
use geminga_broker_topic::table::{SHARDS, ShardId};
use geminga_common::names::{Domain, NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use uuid::Uuid;

const NAME_MAX: usize = 249;
const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// If this property of a namespace is `true`, lists of its topics include [`OFFSETS_TOPIC`].
const LISTING_PROPERTY: &str = "kafka.list-internal-topics";
/// How long a refresh may take before the cached records are used instead.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// For more topics than this, a refresh reads the list instead of each topic.
const REFRESH_EACH_MAX: usize = 32;

/// Converts a Kafka topic name. The name of a partition, such as `t-partition-0`, is invalid.
pub(crate) fn topic_name(namespace: &NamespaceName, name: &str) -> Result<TopicName, ResponseError> {
    let is_legal = name.len() <= NAME_MAX
        && !matches!(name, "" | "." | "..")
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let topic = is_legal.then(|| TopicName::new(Domain::Persistent, namespace.clone(), name).ok()).flatten();
    topic.filter(|topic| topic.partition_index().is_none()).ok_or(ResponseError::InvalidTopicException)
}

/// A topic's id: the FNV-1a hash of its full name, then its incarnation. Groups store ids, so this must not change.
pub(crate) fn topic_id(topic: &TopicName, incarnation: u64) -> Uuid {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    // Without the top bit, the base64 form cannot start with a dash, which command lines read as a flag.
    Uuid::from_u64_pair(topic.as_str().bytes().fold(0xcbf2_9ce4_8422_2325, step) >> 1, incarnation)
}

#[derive(Debug)]
pub(crate) struct TopicInfo {
    pub(crate) name: StrBytes,
    /// The full name, without a partition suffix.
    pub(crate) topic: TopicName,
    pub(crate) id: Uuid,
    /// 1 for a non-partitioned topic.
    pub(crate) partitions: u32,
    pub(crate) is_partitioned: bool,
    /// It is [`OFFSETS_TOPIC`], whose partitions are the shards of the consumer groups.
    pub(crate) is_internal: bool,
    pub(crate) settings: TopicSettings,
    pub(crate) record: Arc<TopicRecord>,
    partition_names: OnceLock<Vec<TopicName>>,
}

impl TopicInfo {
    pub(crate) fn new(topic: TopicName, description: TopicDescription) -> Self {
        Self {
            name: topic.local().to_owned().into(),
            id: topic_id(&topic, description.incarnation),
            topic,
            partitions: description.partitions.unwrap_or(1),
            is_partitioned: description.partitions.is_some(),
            is_internal: false,
            settings: TopicSettings::of(&description.record),
            record: description.record,
            partition_names: OnceLock::new(),
        }
    }

    fn of_offsets(namespace: &NamespaceName) -> Self {
        let topic = topic_name(namespace, OFFSETS_TOPIC).expect("a valid topic name");
        let mut record = TopicRecord::default();
        record.kafka_configs.insert(kafka_configs::CLEANUP_POLICY.name.to_owned(), "compact".to_owned());
        record.policies.compaction_threshold = Some(1);
        let description =
            TopicDescription { incarnation: 1, partitions: Some(SHARDS), record: Arc::new(record) };
        let placements: Vec<_> =
            ShardId::all(namespace, Table::KafkaGroups).map(|it| it.placement()).collect();
        Self { is_internal: true, partition_names: placements.into(), ..Self::new(topic, description) }
    }

    /// Gives a topic that another protocol has created the retention of a Kafka topic. Call it before a client
    /// writes or reads.
    pub(crate) async fn adopt(&self, session: &Session) -> Result<(), TopicError> {
        if !self.record.kafka_configs.is_empty() {
            return Ok(());
        }
        let admin =
            session.admin(Permission::Topic(TopicOperation::Lookup), &Resource::Topic(self.topic.clone()))?;
        kafka_configs::adopt(admin.namespaces(), &self.topic)
            .await
            .map_err(|error| TopicError::namespace(&self.topic, error))
    }

    /// For each partition, the name whose owner leads it.
    pub(crate) fn partition_names(&self) -> &[TopicName] {
        if !self.is_partitioned {
            return std::slice::from_ref(&self.topic);
        }
        self.partition_names
            .get_or_init(|| (0..self.partitions).map(|index| self.topic.partition(index)).collect())
    }

    /// The core's topic for a partition.
    pub(crate) fn partition(&self, index: i32) -> Result<TopicName, ResponseError> {
        if self.is_internal {
            return Err(ResponseError::InvalidTopicException);
        }
        let name = usize::try_from(index).ok().and_then(|index| self.partition_names().get(index));
        name.cloned().ok_or(ResponseError::UnknownTopicOrPartition)
    }
}

/// The topics of one namespace.
struct Topics {
    namespace: NamespaceName,
    directory: TopicDirectory,
    core: Arc<Core>,
    /// A real topic of the same name hides it.
    offsets_topic: Arc<TopicInfo>,
    /// Each topic, with the directory's version at which it was last checked.
    by_name: RwLock<HashMap<Box<str>, (u64, Arc<TopicInfo>)>>,
    /// The names of all ids, with the directory's version at which they were listed.
    by_id: Mutex<(u64, HashMap<Uuid, StrBytes>)>,
    /// Whether it was used since the last check for idleness.
    is_used: AtomicBool,
}

impl Topics {
    fn used(self: &Arc<Self>) -> &Arc<Self> {
        if !self.is_used.load(Relaxed) {
            self.is_used.store(true, Relaxed);
        }
        self
    }

    fn get(&self, name: &str) -> Option<Arc<TopicInfo>> {
        let version = self.directory.version();
        let known = match self.by_name.read().get(name) {
            Some((checked, info)) if *checked == version => return Some(info.clone()),
            other => other.map(|(_, info)| info.clone()),
        };
        let topic = topic_name(&self.namespace, name).ok()?;
        let Some(description) = self.directory.describe(&topic) else {
            self.by_name.write().remove(name);
            return (name == OFFSETS_TOPIC).then(|| self.offsets_topic.clone());
        };
        let new = TopicInfo::new(topic, description);
        let unchanged = known
            .filter(|old| (old.id, old.partitions, &old.record) == (new.id, new.partitions, &new.record));
        let info = unchanged.unwrap_or_else(|| Arc::new(new));
        let mut by_name = self.by_name.write();
        if by_name.len() == by_name.capacity() {
            // Drop deleted topics before the map grows.
            by_name.retain(|_, (_, info)| self.directory.describe(&info.topic).is_some());
            let remaining = by_name.len();
            by_name.reserve(remaining);
        }
        by_name.insert(name.into(), (version, info.clone()));
        Some(info)
    }

    fn list(&self) -> Vec<Arc<TopicInfo>> {
        let mut all: Vec<_> =
            self.directory.names().iter().filter_map(|topic| self.get(topic.local())).collect();
        let policies = self.core.catalog().policies(&self.namespace);
        if policies.is_some_and(|it| it.properties.get(LISTING_PROPERTY).is_some_and(|value| value == "true"))
            && let Some(offsets) = self.get(OFFSETS_TOPIC).filter(|it| it.is_internal)
        {
            all.insert(all.partition_point(|it| it.name < offsets.name), offsets);
        }
        all
    }

    fn by_id(&self, id: Uuid) -> Option<Arc<TopicInfo>> {
        if id == self.offsets_topic.id {
            return self.get(OFFSETS_TOPIC).filter(|it| it.id == id);
        }
        let mut guard = self.by_id.lock();
        let (listed, names) = &mut *guard;
        if !names.contains_key(&id) && *listed != self.directory.version() {
            *listed = self.directory.version();
            *names = self.list().iter().map(|info| (info.id, info.name.clone())).collect();
        }
        self.get(names.get(&id)?).filter(|info| info.id == id)
    }
}

/// Looks up topics. It checks no permissions.
pub(crate) struct Catalog {
    pub(crate) topology: Topology,
    pub(crate) core: Arc<Core>,
    namespaces: Arc<RwLock<HashMap<NamespaceName, Arc<Topics>>>>,
    opening: tokio::sync::Mutex<()>,
}

impl Catalog {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self {
            topology: Topology::new(core.clone()),
            core,
            namespaces: Arc::default(),
            opening: Default::default(),
        }
    }

    /// The topics of a namespace, or `None` if it does not exist.
    async fn open(&self, namespace: &NamespaceName) -> Result<Option<Arc<Topics>>, ResponseError> {
        let known = || self.namespaces.read().get(namespace).map(Topics::used).cloned();
        if let Some(topics) = known() {
            return Ok(Some(topics));
        }
        match self.topology.refresh_namespace(namespace).await {
            Err(NamespaceError::NamespaceNotFound(_)) => return Ok(None),
            result => result.map_err(|_| UNAVAILABLE)?,
        }
        let _opening = self.opening.lock().await;
        if let Some(topics) = known() {
            return Ok(Some(topics));
        }
        let directory = Box::pin(self.topology.directory(namespace)).await.map_err(|_| UNAVAILABLE)?;
        let core = self.core.clone();
        let offsets_topic = Arc::new(TopicInfo::of_offsets(namespace));
        let topics = Arc::new(Topics {
            namespace: namespace.clone(),
            directory,
            core,
            offsets_topic,
            by_name: Default::default(),
            by_id: Default::default(),
            is_used: Default::default(),
        });
        self.namespaces.write().insert(namespace.clone(), topics.clone());
        self.close_when_idle(namespace.clone());
        Ok(Some(topics))
    }

    fn close_when_idle(&self, namespace: NamespaceName) {
        let open = self.namespaces.clone();
        let timeout = self.core.config().idle_timeout();
        let stop = self.core.tasks().token();
        self.core.tasks().spawn("kafka topic directory", OnFailure::Log, async move {
            while stop.run_until_cancelled(tokio::time::sleep(timeout)).await.is_some() {
                let mut open = open.write();
                if !open[&namespace].is_used.swap(false, Relaxed) {
                    return drop(open.remove(&namespace));
                }
            }
        });
    }

    /// Like [`Self::by_id`].
    pub(crate) async fn by_name(
        &self,
        namespace: &NamespaceName,
        name: &str,
    ) -> Result<Option<Arc<TopicInfo>>, ResponseError> {
        Ok(self.open(namespace).await?.and_then(|topics| topics.get(name)))
    }

    /// A topic, if it is in memory.
    pub(crate) fn cached(&self, namespace: &NamespaceName, name: &str) -> Option<Arc<TopicInfo>> {
        self.namespaces.read().get(namespace)?.used().get(name)
    }

    pub(crate) async fn get(
        &self,
        namespace: &NamespaceName,
        name: &str,
    ) -> Result<Arc<TopicInfo>, ResponseError> {
        if let Some(info) = self.cached(namespace, name) {
            return Ok(info);
        }
        let topic = topic_name(namespace, name).map_err(|_| ResponseError::UnknownTopicOrPartition)?;
        Box::pin(self.read(&topic)).await?.ok_or(ResponseError::UnknownTopicOrPartition)
    }

    /// Reads a topic from the metadata store.
    pub(crate) async fn read(&self, topic: &TopicName) -> Result<Option<Arc<TopicInfo>>, ResponseError> {
        let Some(topics) = self.open(topic.namespace()).await? else { return Ok(None) };
        topics.directory.refresh(topic).await.map_err(|_| UNAVAILABLE)?;
        Ok(topics.get(topic.local()))
    }

    /// Finds a topic in memory. One that another broker has just created may be unknown until [`Self::refresh`].
    pub(crate) async fn by_id(
        &self,
        namespace: &NamespaceName,
        id: Uuid,
    ) -> Result<Arc<TopicInfo>, ResponseError> {
        self.open(namespace).await?.and_then(|topics| topics.by_id(id)).ok_or(ResponseError::UnknownTopicId)
    }

    /// The topics in memory, in name order.
    pub(crate) async fn list(&self, namespace: &NamespaceName) -> Result<Vec<Arc<TopicInfo>>, ResponseError> {
        Ok(self.open(namespace).await?.map(|topics| topics.list()).unwrap_or_default())
    }

    /// Catches up with other brokers' changes to some topics, or to the whole list. Returns whether it succeeded.
    pub(crate) async fn refresh(&self, namespace: &NamespaceName, only: Option<&[TopicName]>) -> bool {
        let topics = match self.open(namespace).await {
            Ok(Some(topics)) => topics,
            other => return other.is_ok(),
        };
        let read = async {
            let Some(names) = only.filter(|names| names.len() <= REFRESH_EACH_MAX) else {
                return topics.directory.refresh_partitioned().await.is_ok();
            };
            let reads: Vec<_> = names.iter().map(|name| topics.directory.refresh(name)).collect();
            futures::future::try_join_all(reads).await.is_ok()
        };
        tokio::time::timeout(REFRESH_TIMEOUT, read).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_node::simulated_cluster::{Cluster, elapse};
    use geminga_broker_node::testing::topic;

    #[tokio::test(start_paused = true)]
    async fn an_unused_namespace_ends_its_watch_and_misses_no_topic() {
        let mut cluster = Cluster::new().await;
        let server = cluster.add_broker().await.server;
        let catalog = Catalog::new(server.core.clone());
        let namespace = NamespaceName::public_default();
        let watches = async || {
            server.core.tasks().join(Duration::ZERO).await.iter().filter(|it| it.starts_with("watch")).count()
        };
        let before = watches().await;
        assert!(catalog.list(&namespace).await.unwrap().is_empty());
        assert_eq!(watches().await, before + 1);
        elapse(1_800_000).await;
        assert_eq!(watches().await, before);
        server.publish(&topic("t"), vec!["message".into()]).await;
        assert!(catalog.by_name(&namespace, "t").await.unwrap().is_some());
    }
}
