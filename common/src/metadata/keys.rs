//! Builds and parses metadata keys. No other module contains key paths.
//!
//! All keys of a cluster are under `/geminga/{cluster}/v1/`:
//!
//! | Key | Holds |
//! |---|---|
//! | `id` | the cluster's random id, chosen by its first bookie: 16 hex digits |
//! | `b/{id}` | a bookie's record, not leased |
//! | `live/b/{id}`, `live/r/{id}` | liveness of a bookie and of a broker; leased |
//! | `tls/{id}` | the URLs of a broker's TLS ports; leased |
//! | `link/{id}` | the address at which other brokers reach a broker; leased |
//! | `kafka/{id}` | the addresses of a broker's Kafka ports; leased |
//! | `kafka_ids` | the node id that Kafka clients see for each broker |
//! | `evicted` | the broker whose lease a peer revoked last; expires after one lease period |
//! | `reach/{id}` | the nodes that a broker cannot reach, only during a fault; under a lease of its own |
//! | `drain/{id}` | an operator's request to empty a bookie |
//! | `rebalance/{id}` | the progress of moving ledgers off a full bookie; leased |
//! | `surplus/{id}/{bookie}` | a copy of a ledger that has moved off a full bookie, until it is deleted there |
//! | `seen/{id}` | a bookie's counter for detecting a restore of older metadata (a rollback), not leased |
//! | `owner/{tenant}/{ns}/{range}` | the owner of a bundle; leased |
//! | `bd/{tenant}/{ns}/{range}` | a bundle's epoch counter |
//! | `tn/{tenant}`, `ns/{tenant}/{ns}` | tenant; namespace |
//! | `deleted/{tenant}/{ns}`, `deleted/{tenant}/{ns}/{topic}` | a tombstone, until the state under that name is freed; empty |
//! | `incarnation` | the incarnation of new namespaces: 8 bytes, big endian |
//! | `quota/{tenant}`, `rg/{name}` | a tenant's quota; a resource group |
//! | `usr/{tenant}/{name}` | a user's hashed passwords |
//! | `mirror/{tenant}/{ns}` | the Kafka cluster that a namespace copies, with the login there |
//! | `revoked/{id}` | a revoked token, by the SHA-256 of its header and claims |
//! | `usage/{broker}/{tenant}` | a tenant's traffic, connections and stored bytes on one broker; leased |
//! | `wal/{id}`, `walopen/{id}` | a write-ahead log on object storage; empty, while that accepts new ledgers |
//! | `waldue/{id}`, `walledger/{ledger}` | empty, while the log needs a recovery or a garbage collection; the log of an open ledger |
//! | `walref/{id}/{ledger}`, `walgc/{id}/{order}` | empty, while the log must keep the ledger; objects of the log to delete |
//! | `pt/{tenant}/{ns}/{topic}` | partition count |
//! | `np/{tenant}/{ns}/{topic}` | the existence of a non-persistent topic that is not partitioned |
//! | `tp/{tenant}/{ns}/{topic}` | policies and properties of one topic, shared by its partitions |
//! | `cl/{tenant}/{ns}/{range}` | ledgers of a bundle's cursor log |
//! | `t/{tenant}/{ns}/{hash}/{topic}` | a topic; ordered by hash, so that a bundle is a key range |
//! | `ts/{topic id}/{page}` | a page of a topic's ledger list |
//! | `dar/{topic id}/{n}` | a trimmed range of a topic's archive, until its objects are scheduled for deletion |
//! | `l/{id}` | a ledger, while open, recovering or under-replicated |
//! | `del/{id}` | the tombstone of a ledger that is being deleted |
//! | `side/{id}` | the broker that is writing a side ledger, until a topic record lists the ledger |
//! | `was/{id}/{bookie}` | a bookie that repair replaced in a ledger: its incarnation, 8 bytes, big endian |
//! | `leader/repair` | the leader, which runs repair and balancing; leased |
//! | `dob/{attempt}` | an object that is scheduled for deletion from the object store |
//! | `hold/{id}` | the scope of a running backup, in which nothing is trimmed |
//! | `keep/{topic id}/{id}` | the offloaded ledgers that the backups in one place refer to |
//! | `restore/{tenant}/{ns}` | the origin of a namespace that is being restored, until its record exists |
//! | `store` | the identity of the cluster's object store |
//! | `store/{name}` | the identity of a named object store |
//! | `older` | the highest ledger id from before an accepted metadata rollback |
//! | `ids`, `tids` | the next block of ledger ids and of topic ids |
//! | `wm_create`, `wm` | the ledger ids up to which ledger creation and adds, respectively, are rejected |
//! | `level/cluster` | the cluster level ([`super::cluster_level`]) |
//! | `level/b/{id}`, `level/r/{id}` | the level that a bookie or a broker supports; a broker's is leased |
//! | `level/joined` | rewritten by every node that starts, so that a concurrent raise of the level fails |
//! | `cfg/{name}` | cluster-wide settings |
//! | `sch/{tenant}/{ns}/{topic}` | schemas, shared by the partitions and domains of a topic, as in Pulsar |
//! | `reg/{tenant}/{ns}/…` | the subjects and schemas of Confluent's Schema Registry API |
//!
//! Numbers have 20 decimal digits, so that keys sort numerically. Hashes have 8 hex digits. `{topic}` is the
//! percent-encoded local name. Non-persistent topics get the suffix `~np`, which cannot occur in an encoded
//! name.

mod backups;
mod deletions;
mod logins;
mod storage;
mod wal;

use super::Record;
use crate::ids::{BookieId, LedgerId};
use crate::names::{Bundle, Domain, NamespaceName, TenantName, TopicName};
use crate::names::{percent_decode, percent_encode, topic_hash};
use std::sync::Arc;

/// The prefix of all keys of all clusters.
pub const ALL_CLUSTERS: &str = "/geminga/";

const NON_PERSISTENT_MARK: &str = "~np";

/// Builds and parses the keys of one cluster. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys {
    root: Arc<str>,
}

/// The key range of one bundle's topics. List `prefix` starting at `after`, and stop at the first record for
/// which [`TopicRange::contains`] is false.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicRange {
    /// The key prefix of all topics of the bundle's namespace.
    pub prefix: String,
    /// The exclusive lower bound of the bundle's topic keys.
    pub after: String,
    /// The exclusive upper bound, or `None` if the range extends to the end of the prefix.
    end: Option<String>,
}

impl TopicRange {
    /// Whether the record's key is below the end of the bundle's key range. The lower bound is not checked.
    #[must_use]
    pub fn contains(&self, record: &Record) -> bool {
        self.end.as_ref().is_none_or(|end| record.key < *end)
    }
}

fn topic_segment(domain: Domain, local: &str) -> String {
    let mut segment = percent_encode(local);
    if domain == Domain::NonPersistent {
        segment.push_str(NON_PERSISTENT_MARK);
    }
    segment
}

fn topic_of_segments(tenant: &str, namespace: &str, segment: &str) -> Option<TopicName> {
    let (domain, encoded) = match segment.strip_suffix(NON_PERSISTENT_MARK) {
        Some(encoded) => (Domain::NonPersistent, encoded),
        None => (Domain::Persistent, segment),
    };
    let namespace = NamespaceName::new(TenantName::parse(tenant).ok()?, namespace).ok()?;
    TopicName::new(domain, namespace, &percent_decode(encoded)?).ok()
}

fn number_of(digits: &str) -> Option<u64> {
    let fixed = digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit());
    if fixed { digits.parse().ok() } else { None }
}

impl Keys {
    /// Creates the key builder for the cluster with this name.
    #[must_use]
    pub fn new(cluster: &str) -> Self {
        Self { root: format!("{ALL_CLUSTERS}{}/v1/", percent_encode(cluster)).into() }
    }

    /// The name of the cluster that a key belongs to.
    #[must_use]
    pub fn cluster_of_key(key: &str) -> Option<String> {
        let name = percent_decode(key.strip_prefix(ALL_CLUSTERS)?.split_once('/')?.0)?;
        key.starts_with(Self::new(&name).root()).then_some(name)
    }

    /// The prefix of all keys of the cluster.
    #[must_use]
    pub fn root(&self) -> &str {
        &self.root
    }

    fn at(&self, rest: std::fmt::Arguments<'_>) -> String {
        format!("{}{rest}", self.root)
    }

    fn segments<'k, const N: usize>(&self, kind: &str, key: &'k str) -> Option<[&'k str; N]> {
        let rest = key.strip_prefix(&*self.root)?.strip_prefix(kind)?.strip_prefix('/')?;
        rest.split('/').collect::<Vec<_>>().try_into().ok()
    }

    /// The key of the random id that distinguishes the cluster from others with the same name.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        self.at(format_args!("id"))
    }

    /// The key of a bookie's registration record, which stays while the bookie is down.
    #[must_use]
    pub fn bookie(&self, id: &BookieId) -> String {
        self.at(format_args!("b/{id}"))
    }

    /// The key prefix of all bookies' registration records.
    #[must_use]
    pub fn bookies_prefix(&self) -> String {
        self.at(format_args!("b/"))
    }

    /// Parses the bookie id from a [`Self::bookie`] key.
    #[must_use]
    pub fn bookie_of_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("b", key)?;
        BookieId::new(id)
    }

    /// The key of a counter that a bookie also keeps on its disk. Comparing the two shows whether older
    /// metadata was restored (a rollback).
    #[must_use]
    pub fn seen(&self, id: &BookieId) -> String {
        self.at(format_args!("seen/{id}"))
    }

    /// The key prefix of all bookies' counters for detecting restored metadata; see [`Self::seen`].
    #[must_use]
    pub fn seen_prefix(&self) -> String {
        self.at(format_args!("seen/"))
    }

    /// Parses the bookie id from a [`Self::seen`] key.
    #[must_use]
    pub fn bookie_of_seen_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("seen", key)?;
        BookieId::new(id)
    }

    /// The key that exists while a bookie is running and holds its lease.
    #[must_use]
    pub fn live_bookie(&self, id: &BookieId) -> String {
        self.at(format_args!("live/b/{id}"))
    }

    /// The prefix of the leased keys that show which bookies are running.
    #[must_use]
    pub fn live_bookies_prefix(&self) -> String {
        self.at(format_args!("live/b/"))
    }

    /// Parses the bookie id from a [`Self::live_bookie`] key.
    #[must_use]
    pub fn live_bookie_of_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("live/b", key)?;
        BookieId::new(id)
    }

    /// The key that exists while a broker is running and holds its lease. `broker` is its `host:port`.
    #[must_use]
    pub fn live_broker(&self, broker: &str) -> String {
        self.at(format_args!("live/r/{}", percent_encode(broker)))
    }

    /// The leased key with the URLs of a broker's TLS ports.
    #[must_use]
    pub fn broker_tls_urls(&self, broker: &str) -> String {
        self.at(format_args!("tls/{}", percent_encode(broker)))
    }

    /// The leased key with the addresses of a broker's Kafka ports.
    #[must_use]
    pub fn broker_kafka(&self, broker: &str) -> String {
        self.at(format_args!("kafka/{}", percent_encode(broker)))
    }

    /// The key with the node id that Kafka clients see for each broker.
    #[must_use]
    pub fn kafka_node_ids(&self) -> String {
        self.at(format_args!("kafka_ids"))
    }

    /// The leased key with the address at which other brokers reach a broker.
    #[must_use]
    pub fn broker_link(&self, broker: &str) -> String {
        self.at(format_args!("link/{}", percent_encode(broker)))
    }

    /// The prefix of all [`Self::broker_link`] keys.
    #[must_use]
    pub fn broker_links_prefix(&self) -> String {
        self.at(format_args!("link/"))
    }

    /// The key that exists for one lease period after a broker has revoked a peer's lease.
    #[must_use]
    pub fn eviction(&self) -> String {
        self.at(format_args!("evicted"))
    }

    /// The leased key with a broker's report on broken links. An empty `broker` gives the prefix of all.
    #[must_use]
    pub fn reachability(&self, broker: &str) -> String {
        self.at(format_args!("reach/{}", percent_encode(broker)))
    }

    /// The key of an operator's request to empty a bookie.
    #[must_use]
    pub fn drain(&self, id: &BookieId) -> String {
        self.at(format_args!("drain/{id}"))
    }

    /// The prefix of all [`Self::drain`] keys.
    #[must_use]
    pub fn drains_prefix(&self) -> String {
        self.at(format_args!("drain/"))
    }

    /// Parses the bookie id from a [`Self::drain`] key.
    #[must_use]
    pub fn bookie_of_drain_key(&self, key: &str) -> Option<BookieId> {
        let [id] = self.segments("drain", key)?;
        BookieId::new(id)
    }

    /// The prefix of the leased keys that show which brokers are running.
    #[must_use]
    pub fn live_brokers_prefix(&self) -> String {
        self.at(format_args!("live/r/"))
    }

    /// Parses the broker's `host:port` from a [`Self::live_broker`] key.
    #[must_use]
    pub fn live_broker_of_key(&self, key: &str) -> Option<String> {
        let [broker] = self.segments("live/r", key)?;
        percent_decode(broker)
    }

    /// The leased key that names the broker that owns a bundle.
    #[must_use]
    pub fn owner(&self, bundle: &Bundle) -> String {
        self.at(format_args!("owner/{bundle}"))
    }

    /// The key prefix of the owner records of a namespace's bundles.
    #[must_use]
    pub fn owners_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("owner/{namespace}/"))
    }

    /// The key prefix of the owner records of all bundles.
    #[must_use]
    pub fn all_owners_prefix(&self) -> String {
        self.at(format_args!("owner/"))
    }

    /// Parses the bundle from an [`Self::owner`] key.
    #[must_use]
    pub fn bundle_of_owner_key(&self, key: &str) -> Option<Bundle> {
        Bundle::parse(key.strip_prefix(&*self.root)?.strip_prefix("owner/")?).ok()
    }

    /// The key of a bundle's epoch counter.
    #[must_use]
    pub fn bundle(&self, bundle: &Bundle) -> String {
        self.at(format_args!("bd/{bundle}"))
    }

    /// The key prefix of the epoch counters of all bundles that ever had an owner.
    #[must_use]
    pub fn all_bundles_prefix(&self) -> String {
        self.at(format_args!("bd/"))
    }

    /// Parses the bundle from a [`Self::bundle`] key.
    #[must_use]
    pub fn bundle_of_key(&self, key: &str) -> Option<Bundle> {
        Bundle::parse(key.strip_prefix(&*self.root)?.strip_prefix("bd/")?).ok()
    }

    /// The key prefix of the epoch counters of a namespace's bundles.
    #[must_use]
    pub fn bundles_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("bd/{namespace}/"))
    }

    /// The key of a tenant's record.
    #[must_use]
    pub fn tenant(&self, tenant: &TenantName) -> String {
        self.at(format_args!("tn/{tenant}"))
    }

    /// The key prefix of all tenants' records.
    #[must_use]
    pub fn tenants_prefix(&self) -> String {
        self.at(format_args!("tn/"))
    }

    /// Parses the tenant name from a [`Self::tenant`] key.
    #[must_use]
    pub fn tenant_of_key(&self, key: &str) -> Option<TenantName> {
        let [tenant] = self.segments("tn", key)?;
        TenantName::parse(tenant).ok()
    }

    /// The key of a tenant's quota.
    #[must_use]
    pub fn tenant_quota(&self, tenant: &TenantName) -> String {
        self.at(format_args!("quota/{tenant}"))
    }

    /// The key prefix of all tenants' quotas.
    #[must_use]
    pub fn tenant_quotas_prefix(&self) -> String {
        self.at(format_args!("quota/"))
    }

    /// The key of a resource group.
    #[must_use]
    pub fn resource_group(&self, name: &str) -> String {
        self.at(format_args!("rg/{}", percent_encode(name)))
    }

    /// The key prefix of all resource groups.
    #[must_use]
    pub fn resource_groups_prefix(&self) -> String {
        self.at(format_args!("rg/"))
    }

    /// Parses the name from a [`Self::resource_group`] key.
    #[must_use]
    pub fn resource_group_of_key(&self, key: &str) -> Option<String> {
        let [name] = self.segments("rg", key)?;
        percent_decode(name)
    }

    /// The leased key of a broker's report of a tenant's usage. `broker` is its `host:port`.
    #[must_use]
    pub fn usage(&self, broker: &str, tenant: &TenantName) -> String {
        self.at(format_args!("usage/{}/{tenant}", percent_encode(broker)))
    }

    /// The key prefix of all brokers' usage reports.
    #[must_use]
    pub fn usage_prefix(&self) -> String {
        self.at(format_args!("usage/"))
    }

    /// Parses the broker and the tenant from a [`Self::usage`] key.
    #[must_use]
    pub fn usage_of_key(&self, key: &str) -> Option<(String, TenantName)> {
        let [broker, tenant] = self.segments("usage", key)?;
        Some((percent_decode(broker)?, TenantName::parse(tenant).ok()?))
    }

    /// The key of a namespace's record.
    #[must_use]
    pub fn namespace(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("ns/{namespace}"))
    }

    /// The key prefix of the records of a tenant's namespaces.
    #[must_use]
    pub fn namespaces_prefix(&self, tenant: &TenantName) -> String {
        self.at(format_args!("ns/{tenant}/"))
    }

    /// The key prefix of the namespace records of all tenants.
    #[must_use]
    pub fn all_namespaces_prefix(&self) -> String {
        self.at(format_args!("ns/"))
    }

    /// Parses the namespace name from a [`Self::namespace`] key.
    #[must_use]
    pub fn namespace_of_key(&self, key: &str) -> Option<NamespaceName> {
        let [tenant, local] = self.segments("ns", key)?;
        NamespaceName::new(TenantName::parse(tenant).ok()?, local).ok()
    }

    /// The key of a partitioned topic's partition count. A partition suffix in `topic` is not removed.
    #[must_use]
    pub fn partitioned(&self, topic: &TopicName) -> String {
        self.at(format_args!("pt/{}/{}", topic.namespace(), topic_segment(topic.domain(), topic.local())))
    }

    /// The key prefix of the partition counts of a namespace's partitioned topics.
    #[must_use]
    pub fn partitioned_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("pt/{namespace}/"))
    }

    /// Parses the topic name from a [`Self::partitioned`] key.
    #[must_use]
    pub fn partitioned_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, topic] = self.segments("pt", key)?;
        topic_of_segments(tenant, namespace, topic)
    }

    /// The key that says that a non-persistent topic exists.
    #[must_use]
    pub fn non_persistent(&self, topic: &TopicName) -> String {
        self.at(format_args!("np/{}/{}", topic.namespace(), topic_segment(topic.domain(), topic.local())))
    }

    /// The key prefix of a namespace's non-persistent topics.
    #[must_use]
    pub fn non_persistent_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("np/{namespace}/"))
    }

    /// The key prefix of all non-persistent topics.
    #[must_use]
    pub fn all_non_persistent_prefix(&self) -> String {
        self.at(format_args!("np/"))
    }

    /// Parses the topic name from a [`Self::non_persistent`] key.
    #[must_use]
    pub fn non_persistent_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, topic] = self.segments("np", key)?;
        topic_of_segments(tenant, namespace, topic)
    }

    /// The key of a topic's policies and properties. All partitions of a topic share this key.
    #[must_use]
    pub fn topic_settings(&self, topic: &TopicName) -> String {
        self.at(format_args!(
            "tp/{}/{}",
            topic.namespace(),
            topic_segment(topic.domain(), topic.base_local())
        ))
    }

    /// The key prefix of the policies and properties of a namespace's topics.
    #[must_use]
    pub fn topic_settings_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("tp/{namespace}/"))
    }

    /// The key prefix of the policies and properties of all topics.
    #[must_use]
    pub fn all_topic_settings_prefix(&self) -> String {
        self.at(format_args!("tp/"))
    }

    /// The key prefix of the partition counts of all partitioned topics.
    #[must_use]
    pub fn all_partitioned_prefix(&self) -> String {
        self.at(format_args!("pt/"))
    }

    /// The key of the record that lists the ledgers of a bundle's cursor log.
    #[must_use]
    pub fn cursor_log(&self, bundle: &Bundle) -> String {
        self.at(format_args!("cl/{bundle}"))
    }

    /// The key prefix of the cursor log records of a namespace's bundles.
    #[must_use]
    pub fn cursor_logs_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("cl/{namespace}/"))
    }

    /// Parses the bundle from a [`Self::cursor_log`] key.
    #[must_use]
    pub fn bundle_of_cursor_log_key(&self, key: &str) -> Option<Bundle> {
        Bundle::parse(key.strip_prefix(&*self.root)?.strip_prefix("cl/")?).ok()
    }

    /// The key of a topic's record. Each partition has its own record.
    #[must_use]
    pub fn topic(&self, topic: &TopicName) -> String {
        let segment = topic_segment(topic.domain(), topic.local());
        self.at(format_args!("t/{}/{:08x}/{segment}", topic.namespace(), topic_hash(topic)))
    }

    /// The key prefix of a namespace's topic records, which sort by the hash of the topic name.
    #[must_use]
    pub fn topics_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("t/{namespace}/"))
    }

    /// The key range of the topic records of one bundle.
    #[must_use]
    pub fn topics_of_bundle(&self, bundle: &Bundle) -> TopicRange {
        let prefix = self.topics_prefix(&bundle.namespace);
        let after = format!("{prefix}{:08x}", bundle.range.lower());
        let end = (bundle.range.upper() != u32::MAX).then(|| format!("{prefix}{:08x}", bundle.range.upper()));
        TopicRange { prefix, after, end }
    }

    /// Parses the topic name from a [`Self::topic`] key.
    #[must_use]
    pub fn topic_of_key(&self, key: &str) -> Option<TopicName> {
        let [tenant, namespace, hash, topic] = self.segments("t", key)?;
        let topic = topic_of_segments(tenant, namespace, topic)?;
        (format!("{:08x}", topic_hash(&topic)) == hash).then_some(topic)
    }

    /// The key of a ledger's record, which exists while the ledger is open, in recovery or under-replicated.
    #[must_use]
    pub fn ledger(&self, ledger: LedgerId) -> String {
        self.at(format_args!("l/{:020}", ledger.0))
    }

    /// The key prefix of all ledger records, which sort by ledger id.
    #[must_use]
    pub fn ledgers_prefix(&self) -> String {
        self.at(format_args!("l/"))
    }

    /// Parses the ledger id from a [`Self::ledger`] key.
    #[must_use]
    pub fn ledger_of_key(&self, key: &str) -> Option<LedgerId> {
        let [id] = self.segments("l", key)?;
        number_of(id).map(LedgerId)
    }

    /// The key of a ledger's tombstone.
    #[must_use]
    pub fn tombstone(&self, ledger: LedgerId) -> String {
        self.at(format_args!("del/{:020}", ledger.0))
    }

    /// The key prefix of all tombstones, which sort by ledger id.
    #[must_use]
    pub fn tombstones_prefix(&self) -> String {
        self.at(format_args!("del/"))
    }

    /// Parses the ledger id from a [`Self::tombstone`] key.
    #[must_use]
    pub fn tombstone_of_key(&self, key: &str) -> Option<LedgerId> {
        let [id] = self.segments("del", key)?;
        number_of(id).map(LedgerId)
    }

    /// The key that names the writer of a side ledger that no topic record lists yet.
    #[must_use]
    pub fn side_writer(&self, ledger: LedgerId) -> String {
        self.at(format_args!("side/{:020}", ledger.0))
    }

    /// The prefix of all [`Self::side_writer`] keys.
    #[must_use]
    pub fn side_writers_prefix(&self) -> String {
        self.at(format_args!("side/"))
    }

    /// Parses the ledger id from a [`Self::side_writer`] key.
    #[must_use]
    pub fn side_ledger_of_key(&self, key: &str) -> Option<LedgerId> {
        let [id] = self.segments("side", key)?;
        number_of(id).map(LedgerId)
    }

    /// The key prefix of the cursor log records of all bundles.
    #[must_use]
    pub fn all_cursor_logs_prefix(&self) -> String {
        self.at(format_args!("cl/"))
    }

    /// The key prefix of the topic records of all namespaces.
    #[must_use]
    pub fn all_topics_prefix(&self) -> String {
        self.at(format_args!("t/"))
    }

    /// The leased key that names the broker that runs repair.
    #[must_use]
    pub fn repair_leader(&self) -> String {
        self.at(format_args!("leader/repair"))
    }

    /// The key of the record that schedules the object of one offload attempt for deletion from the object
    /// store.
    #[must_use]
    pub fn object_garbage(&self, attempt: u64) -> String {
        self.at(format_args!("dob/{attempt:020}"))
    }

    /// The key of the record that identifies the cluster's object store.
    #[must_use]
    pub fn object_store(&self) -> String {
        self.at(format_args!("store"))
    }

    /// The key prefix of all records that schedule an object for deletion from the object store.
    #[must_use]
    pub fn object_garbage_prefix(&self) -> String {
        self.at(format_args!("dob/"))
    }

    /// The key of the record that a bookie held copies of a ledger before repair replaced the bookie.
    #[must_use]
    pub fn former_holder(&self, ledger: LedgerId, bookie: &BookieId) -> String {
        self.at(format_args!("was/{:020}/{bookie}", ledger.0))
    }

    /// The key prefix of the records of all bookies that held copies of a ledger before repair replaced them.
    #[must_use]
    pub fn former_holders_prefix(&self, ledger: LedgerId) -> String {
        self.at(format_args!("was/{:020}/", ledger.0))
    }

    /// Parses the ledger id and the bookie id from a [`Self::former_holder`] key.
    #[must_use]
    pub fn former_holder_of_key(&self, key: &str) -> Option<(LedgerId, BookieId)> {
        let [ledger, bookie] = self.segments("was", key)?;
        Some((LedgerId(number_of(ledger)?), BookieId::new(bookie)?))
    }

    /// The key of the highest ledger id that may have been in use before an operator accepted a restore of
    /// older metadata.
    #[must_use]
    pub fn rollback_boundary(&self) -> String {
        self.at(format_args!("older"))
    }

    /// The key of the counter from which brokers reserve ledger ids, a block at a time.
    #[must_use]
    pub fn ids(&self) -> String {
        self.at(format_args!("ids"))
    }

    /// The key of the counter from which brokers reserve topic ids, a block at a time.
    #[must_use]
    pub fn topic_ids(&self) -> String {
        self.at(format_args!("tids"))
    }

    /// The key of a ledger id watermark: no ledger can be created with an id at or below the stored value.
    #[must_use]
    pub fn wm_create(&self) -> String {
        self.at(format_args!("wm_create"))
    }

    /// The key of a ledger id watermark: bookies reject adds to ledgers with an id at or below the stored
    /// value.
    #[must_use]
    pub fn wm(&self) -> String {
        self.at(format_args!("wm"))
    }

    /// The key of the cluster level.
    #[must_use]
    pub fn cluster_level(&self) -> String {
        self.at(format_args!("level/cluster"))
    }

    /// The key of the highest cluster level that a bookie supports.
    #[must_use]
    pub fn bookie_level(&self, id: &BookieId) -> String {
        self.at(format_args!("level/b/{id}"))
    }

    /// The key of the highest cluster level that a broker supports. `broker` is its `host:port`.
    #[must_use]
    pub fn broker_level(&self, broker: &str) -> String {
        self.at(format_args!("level/r/{}", percent_encode(broker)))
    }

    /// The key that every node rewrites when it starts, so that a concurrent raise of the cluster level
    /// fails.
    #[must_use]
    pub fn level_joined(&self) -> String {
        self.at(format_args!("level/joined"))
    }

    /// The key prefix of the cluster level and of the levels that the nodes support.
    #[must_use]
    pub fn levels_prefix(&self) -> String {
        self.at(format_args!("level/"))
    }

    /// The key of one cluster-wide setting.
    #[must_use]
    pub fn cfg(&self, name: &str) -> String {
        self.at(format_args!("cfg/{}", percent_encode(name)))
    }

    /// The key prefix of all cluster-wide settings.
    #[must_use]
    pub fn cfg_prefix(&self) -> String {
        self.at(format_args!("cfg/"))
    }

    /// Parses the setting's name from a [`Self::cfg`] key.
    #[must_use]
    pub fn cfg_of_key(&self, key: &str) -> Option<String> {
        let [name] = self.segments("cfg", key)?;
        percent_decode(name)
    }

    /// The key of a topic's schemas. All partitions of a topic share this key.
    #[must_use]
    pub fn schema(&self, topic: &TopicName) -> String {
        self.at(format_args!("sch/{}/{}", topic.namespace(), percent_encode(topic.base_local())))
    }

    /// The key prefix of the schemas of a namespace's topics.
    #[must_use]
    pub fn schemas_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("sch/{namespace}/"))
    }

    /// The key prefix of all schema registries.
    #[must_use]
    pub fn all_subjects_prefix(&self) -> String {
        self.at(format_args!("reg/"))
    }

    /// The key prefix of the subjects and schemas in a namespace's schema registry.
    #[must_use]
    pub fn subjects_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("reg/{namespace}/"))
    }
}

#[cfg(test)]
mod tests;
