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
//! | `deleting/{lease}` | the tenant, namespace or topic whose deletion is being checked; under a lease of its own |
//! | `form/{digest}` | the outcome of a console form that was sent in the last minutes; under a lease of its own |
//! | `incarnation` | the incarnation of new namespaces: 8 bytes, big endian |
//! | `quota/{tenant}`, `rg/{name}` | a tenant's quota; a resource group |
//! | `usr/{tenant}/{name}` | a user's hashed passwords |
//! | `acl/{tenant}/{ns}/{role}/{hash}` | an ACL |
//! | `mirror/{tenant}/{ns}` | the Kafka cluster that a namespace copies, with the login there |
//! | `revoked/{id}` | a revoked token, by the SHA-256 of its header and claims |
//! | `usage/{broker}/{tenant}` | a tenant's traffic, connections and stored bytes on one broker; leased |
//! | `wal/{id}`, `walopen/{id}` | a write-ahead log on object storage; empty, while that accepts new ledgers |
//! | `waldue/{id}`, `walledger/{ledger}` | empty, while the log needs a recovery or a garbage collection; the log of an open ledger |
//! | `walref/{id}/{ledger}`, `walgc/{id}/{order}` | empty, while the log must keep the ledger; objects of the log to delete |
//! | `pt/{tenant}/{ns}/{topic}` | partition count |
//! | `np/{tenant}/{ns}/{topic}` | the existence of a non-persistent topic that is not partitioned |
//! | `tp/{tenant}/{ns}/{topic}` | policies and properties of one topic, shared by its partitions |
//! | `tbl/{tenant}/{ns}/{topic}`, `dtb/{id}` | a topic's Iceberg table; a dropped table, until its files are deleted |
//! | `cl/{tenant}/{ns}/{range}` | ledgers of a bundle's cursor log |
//! | `t/{tenant}/{ns}/{hash}/{topic}` | a topic; ordered by hash, so that a bundle is a key range |
//! | `ab/{tenant}/{ns}/{topic id}` | a copy of the list of a topic's aborted entries, in case its cursor log is lost |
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
mod ledgers;
mod logins;
mod namespaces;
mod nodes;
mod storage;
mod tables;
mod topics;
mod wal;

pub use topics::TopicRange;

use crate::names::{Domain, NamespaceName, TenantName, TopicName, percent_decode, percent_encode};
use std::sync::Arc;

/// The prefix of all keys of all clusters.
pub const ALL_CLUSTERS: &str = "/geminga/";

const NON_PERSISTENT_MARK: &str = "~np";

/// Builds and parses the keys of one cluster. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys {
    root: Arc<str>,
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
}

#[cfg(test)]
mod tests;
