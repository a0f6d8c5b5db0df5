//! The cluster level: a stored number that says which formats nodes may write.
//!
//! Each node announces the highest level that it can read. An operator raises the cluster level once all live
//! brokers and all registered bookies support the new one. It is never lowered. Code that writes a new format
//! first checks the level with [`read`].
//!
//! | Level | Meaning |
//! |---|---|
//! | 0 | Release 0.1, which announces nothing. Also the level of a cluster without the key. |
//! | 1 | Nodes announce their level and refuse to start below the cluster's. No new data format. |
//! | 2 | Bundles may be split. Older brokers do not compare the boundaries when they acquire a bundle. |
//! | 3 | Topic records may list side ledgers, and cursor logs may hold attachments. |
//! | 4 | Cursor logs may hold the state of transactions. Topics may be replicated to other clusters. |
//! | 5 | Ledgers may hold Kafka batches. Cursor logs may hold their index, and state tables. |
//! | 6 | Ledgers may hold MQTT and AMQP messages. Cursor logs may hold the tables of these protocols. |
//! | 7 | Cursor logs may hold split entries and log starts. MQTT has more kinds of rows, and AMQP stores `BCC` keys. Open ledgers may be resumed, and bookies may write bulk files. Users, revoked tokens, ACLs, client quotas and subjects may be stored. |
//! | 8 | Each ACL is a record of its own. RabbitMQ's patterns may have ASCII classes. Secrets may be encrypted. Tenants may have quotas for metadata. Bookies may add shards. |
//! | 9 | The formats of release 0.5, which `docs/reference/releases.md` lists. |
//!
//! Levels are stored as decimal text. Two rules make raising safe:
//!
//! - An announcement counts only if it was written in the same transaction as the node's membership key
//!   (`live/r/{id}` or `b/{id}`), so that both have the same revision. Every release rewrites that key when
//!   it starts, so a rollback voids the announcement. Code that changes a bookie's record must therefore
//!   write the announcement again, or the bookie counts as level 0 until its next start.
//! - After it has written its membership key, a node calls [`confirm`], which writes `level/joined` and then
//!   reads the level. [`raise`] compares `level/joined`. So either the raise sees the node, or the node sees
//!   the raised level.

#[cfg(test)]
mod tests;

use super::keys::Keys;
use super::{Compare, MetaError, MetadataStore, Op, Record, TXN_OPS_MAX, Txn, TxnOutcome, list_all};
use crate::error::{Code, Coded};
use crate::ids::BookieId;
use bytes::Bytes;
use std::collections::HashMap;
use std::fmt;

/// A cluster level, or the highest one that a node supports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Level(pub u32);

impl Level {
    /// The highest level that this build can read.
    pub const SUPPORTED: Self = Self(9);

    /// The lowest level at which this build runs. It reads the data of lower levels, but cannot write their formats.
    pub const MINIMUM: Self = Self(7);
    /// The level from which ACLs have records of their own, patterns have ASCII classes, secrets may be encrypted, and
    /// tenants have quotas for metadata.
    pub const TENANT_ISOLATION: Self = Self(8);
    /// The level from which a policy can shorten the age of a stream, and Mosquitto's password hashes may be stored.
    pub const MIGRATION: Self = Self::TENANT_ISOLATION;

    /// The level from which calls between brokers contain no JSON.
    pub const BINARY_CALLS: Self = Self(8);
    /// The level from which MQTT can write to fewer partitions than its topic has.
    pub const MQTT_ROUTING: Self = Self(8);
    /// The level from which a work queue stores its counts when it closes.
    pub const QUEUE_COUNTS: Self = Self(8);
    /// The level from which a bookie's store can get more shards, and a new one has as many as suit its machine.
    pub const ADDED_SHARDS: Self = Self(8);
    /// The level from which the groups of Pulsar's v5 API store their members.
    pub const PULSAR_GROUPS: Self = Self(8);
    /// The level from which function state and packages may be stored.
    pub const FUNCTIONS: Self = Self(8);
    /// AMQP entries with the sections of a message of AMQP 1.0, and exchanges of the type `x-local-random`.
    pub const AMQP_SECTIONS: Self = Self(8);
    /// The level from which geo-replication marks the copies of Kafka's batches.
    pub const MIXED_KEYS: Self = Self(8);
    /// The level from which topics may have Iceberg tables.
    pub const ICEBERG_TABLES: Self = Self(8);
    /// The level from which an AMQP queue and an MQTT session report how their clients acknowledge.
    pub const ACK_PROGRESS: Self = Self(8);
    /// The level from which the formats that keep commands and defaults from dropping messages may be stored.
    pub const SAFE_DEFAULTS: Self = Self(9);

    /// Encodes the level as the metadata store holds it: decimal text.
    #[must_use]
    pub fn encode(self) -> Bytes {
        self.0.to_string().into()
    }

    fn decode(value: &[u8]) -> Option<Self> {
        str::from_utf8(value).ok()?.parse().ok().map(Self)
    }

    fn of_cluster(stored: Option<&Record>) -> Result<Self, LevelError> {
        let Some(stored) = stored else { return Ok(Self(0)) };
        Self::decode(&stored.value).ok_or_else(|| LevelError::Unreadable { key: stored.key.clone() })
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Why the cluster level could not be read, or why this build must not run at that level.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LevelError {
    /// The cluster may hold data that this build cannot read.
    #[error(
        "the cluster's stored formats are at level {0}, but this build supports only level {supported}. Run a release that \
         supports level {0}; the cluster level cannot be lowered",
        supported = Level::SUPPORTED
    )]
    Unsupported(Level),
    /// The cluster may have nodes that cannot read what this build writes.
    #[error(
        "the cluster is at level {0}, but this build needs level {minimum}. Either upgrade all nodes to release 0.3 and \
         run its `geminga admin cluster-level --raise`, or stop all nodes and run that command with this build",
        minimum = Level::MINIMUM
    )]
    TooLow(Level),
    /// The stored level is not a number.
    #[error("the cluster level in the metadata key {key} is not a number. Restore the key from a backup")]
    Unreadable {
        /// The metadata key that holds the invalid value.
        key: String,
    },
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
}

impl Coded for LevelError {
    fn code(&self) -> Code {
        match self {
            Self::Unsupported(_) => Code::CLUSTER_LEVEL_UNSUPPORTED,
            Self::TooLow(_) => Code::CLUSTER_LEVEL_TOO_LOW,
            Self::Unreadable { .. } => Code::RECORD_UNREADABLE,
            Self::Metadata(error) => error.code(),
        }
    }
}

/// Reads the cluster level. It only rises, so a caller may remember that a level has been reached.
///
/// # Errors
/// The store fails, or the value is unreadable.
pub async fn read(store: &dyn MetadataStore, keys: &Keys) -> Result<Level, LevelError> {
    Level::of_cluster(store.get(&keys.cluster_level()).await?.as_ref())
}

/// Checks that this build supports the cluster level. Writes nothing.
///
/// # Errors
/// [`LevelError::Unsupported`], [`LevelError::TooLow`], and those of [`read`].
pub async fn check(store: &dyn MetadataStore, keys: &Keys) -> Result<(), LevelError> {
    match read(store, keys).await? {
        level if level > Level::SUPPORTED => Err(LevelError::Unsupported(level)),
        // Metadata without any key is lost or the wrong one, which the caller's registration reports.
        level if level < Level::MINIMUM && !is_empty(store, keys).await? => Err(LevelError::TooLow(level)),
        _ => Ok(()),
    }
}

async fn is_empty(store: &dyn MetadataStore, keys: &Keys) -> Result<bool, MetaError> {
    Ok(store.list(keys.root(), None, 1).await?.is_empty())
}

/// Raises a standalone server to [`Level::MINIMUM`] if it is below that. The caller must have locked its data directory.
///
/// # Errors
/// As [`read`].
pub async fn raise_standalone(store: &dyn MetadataStore, keys: &Keys) -> Result<(), LevelError> {
    let from = read(store, keys).await?;
    if from < Level::MINIMUM {
        let ops = vec![Op::put(keys.cluster_level(), Level::MINIMUM.encode())];
        store.txn(Txn { compares: Vec::new(), ops }).await?;
        tracing::info!(%from, to = %Level::MINIMUM, "raised the cluster level; releases before 0.3 cannot open this data");
    }
    Ok(())
}

/// Sets a cluster that has no keys at all to this build's level. A node calls it before its first write.
///
/// # Errors
/// The store fails. The call may be repeated.
pub async fn initialize(store: &dyn MetadataStore, keys: &Keys) -> Result<(), MetaError> {
    if is_empty(store, keys).await? {
        // Write only if the cluster id is still absent too. An id without a level means that a bookie of
        // level 0 has created the cluster since the listing above.
        let compares = vec![Compare::Absent(keys.cluster_level()), Compare::Absent(keys.cluster_id())];
        store.txn(Txn { compares, ops: vec![set_to_supported(keys)] }).await?;
    }
    Ok(())
}

/// The metadata write that sets a new cluster's level to the highest one that this build supports.
#[must_use]
pub fn set_to_supported(keys: &Keys) -> Op {
    Op::put(keys.cluster_level(), Level::SUPPORTED.encode())
}

/// The write that announces the highest level that a bookie supports. It belongs in every transaction in
/// which the bookie writes its record.
#[must_use]
pub fn announce_bookie(keys: &Keys, id: &BookieId) -> Op {
    Op::put(keys.bookie_level(id), Level::SUPPORTED.encode())
}

/// Tells a concurrent [`raise`] that this node has joined, so that the raise fails if it has not seen the
/// node. Then checks again that this build supports the cluster level. A node calls this after it has
/// registered in the metadata store and before it serves. The call may be repeated.
///
/// # Errors
/// As [`check`].
pub async fn confirm(store: &dyn MetadataStore, keys: &Keys) -> Result<(), LevelError> {
    // The value is irrelevant: the write changes the key's revision, which `raise` compares.
    store.txn(Txn { compares: Vec::new(), ops: vec![Op::put(keys.level_joined(), "1")] }).await?;
    check(store, keys).await
}

/// A live broker or a registered bookie, and the highest cluster level that it supports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeLevel {
    /// `broker` or `bookie`.
    pub role: &'static str,
    /// A broker's `host:port`, or a bookie's id.
    pub name: String,
    /// Whether the node holds its lease.
    pub running: bool,
    /// The highest cluster level that the node supports, as announced when it last started.
    pub level: Level,
}

/// The cluster level and the level of every node.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The stored cluster level.
    pub level: Level,
    /// Brokers, then bookies, each in key order.
    pub nodes: Vec<NodeLevel>,
    /// Transaction conditions that fail if the cluster level or a node's registration has changed since they
    /// were read. The most important come first, because a transaction may not have room for all.
    unchanged: Vec<Compare>,
}

impl Survey {
    /// The nodes that do not support `target`.
    pub fn below(&self, target: Level) -> impl Iterator<Item = &NodeLevel> {
        self.nodes.iter().filter(move |node| node.level < target)
    }

    /// The next level to which this build raises the cluster.
    #[must_use]
    pub fn target(&self) -> Level {
        if self.level < Level::MINIMUM { Level::MINIMUM } else { Level::SUPPORTED }
    }

    /// The nodes that prevent a raise to `target`. Stopped bookies do not block [`Level::MINIMUM`], because they cannot start
    /// with this build to announce it.
    pub fn blockers(&self, target: Level) -> impl Iterator<Item = &NodeLevel> {
        self.below(target).filter(move |node| node.running || target > Level::MINIMUM)
    }
}

fn unchanged(key: String, stored: Option<&Record>) -> Compare {
    match stored {
        Some(stored) => Compare::ModRevision(key, stored.mod_revision),
        None => Compare::Absent(key),
    }
}

/// Reads the cluster level and the highest level that each node supports. `is_removed` says whether a
/// bookie's stored record marks it as removed from the cluster; such a bookie is left out.
///
/// # Errors
/// As [`read`].
pub async fn survey(
    store: &dyn MetadataStore,
    keys: &Keys,
    is_removed: impl Fn(&[u8]) -> bool,
) -> Result<Survey, LevelError> {
    // Read `level/joined` before listing the nodes. A node that joins too late to be listed then changes that
    // key, which makes the raise fail.
    let joined = store.get(&keys.level_joined()).await?;
    let level = store.get(&keys.cluster_level()).await?;
    let mut survey = Survey {
        level: Level::of_cluster(level.as_ref())?,
        nodes: Vec::new(),
        unchanged: vec![
            unchanged(keys.level_joined(), joined.as_ref()),
            unchanged(keys.cluster_level(), level.as_ref()),
        ],
    };
    let brokers = list_all(store, &keys.live_brokers_prefix()).await?;
    let bookies = list_all(store, &keys.bookies_prefix()).await?;
    let live_bookies = list_all(store, &keys.live_bookies_prefix()).await?;
    let announcements = list_all(store, &keys.levels_prefix()).await?;
    let announcements: HashMap<&str, &Record> = announcements.iter().map(|r| (r.key.as_str(), r)).collect();
    let mut add = |role, name, running, member: &Record, key: Option<String>| {
        let announced = key.and_then(|key| announcements.get(key.as_str()).copied());
        let valid = announced.filter(|announced| announced.mod_revision == member.mod_revision);
        let level = valid.and_then(|announced| Level::decode(&announced.value)).unwrap_or_default();
        survey.nodes.push(NodeLevel { role, name, running, level });
        survey.unchanged.push(unchanged(member.key.clone(), Some(member)));
    };
    // A broker or bookie whose metadata key cannot be parsed is listed with that key as its name, at level 0.
    for member in &brokers {
        let id = keys.live_broker_of_key(&member.key);
        let key = id.as_ref().map(|id| keys.broker_level(id));
        add("broker", id.unwrap_or_else(|| member.key.clone()), true, member, key);
    }
    for member in bookies.iter().filter(|member| !is_removed(&member.value)) {
        let id = keys.bookie_of_key(&member.key);
        let live = id.as_ref().map(|id| keys.live_bookie(id));
        let running = live.is_some_and(|key| live_bookies.binary_search_by(|r| r.key.cmp(&key)).is_ok());
        let key = id.as_ref().map(|id| keys.bookie_level(id));
        add("bookie", id.map_or_else(|| member.key.clone(), |id| id.to_string()), running, member, key);
    }
    Ok(survey)
}

/// The outcome of [`raise`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Raise {
    /// The cluster is now at the target level.
    Raised,
    /// The cluster was already at the target level or above.
    NotNeeded,
    /// Some nodes do not support the target level; see [`Survey::blockers`].
    Blocked,
    /// A node or the cluster level has changed since `survey` read them. Call `survey` again and retry.
    Outdated,
}

/// Raises the cluster level to `target` if no surveyed node blocks it and the membership is unchanged.
///
/// The transaction detects every start of a node of level 1 or above. Nodes of level 0 do not call
/// [`confirm`], so it detects their start only if they replace one of the first 126 surveyed nodes. Any other
/// start of such a node has the same effect as one just after the raise, which nothing can prevent.
///
/// # Errors
/// The store fails. A new survey shows whether the level was raised.
pub async fn raise(
    store: &dyn MetadataStore,
    keys: &Keys,
    survey: &Survey,
    target: Level,
) -> Result<Raise, MetaError> {
    if survey.level >= target {
        return Ok(Raise::NotNeeded);
    }
    if survey.blockers(target).next().is_some() {
        return Ok(Raise::Blocked);
    }
    let compares = survey.unchanged.iter().take(TXN_OPS_MAX).cloned().collect();
    let ops = vec![Op::put(keys.cluster_level(), target.encode())];
    Ok(match store.txn(Txn { compares, ops }).await? {
        TxnOutcome::Committed(_) => Raise::Raised,
        TxnOutcome::CompareFailed => Raise::Outdated,
    })
}
