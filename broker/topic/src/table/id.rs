//! The names of shards. The numbers and hashes here are part of the stored format.

pub use geminga_broker_catalog::reserved::Table;
use geminga_broker_rpc::Key;
use geminga_common::checksum::crc32c;
use geminga_common::ids::TopicId;
use geminga_common::names::{Domain, NamespaceName, TopicName};
use serde::{Deserialize, Serialize};

/// The number of shards that a table has in each namespace.
pub const SHARDS: u32 = 8;

/// In a cursor log, shards take the topic ids from here on.
const FIRST_TOPIC_ID: u64 = 1 << 62;

/// Names one shard of a table.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ShardId {
    /// The namespace whose clients use it.
    pub namespace: NamespaceName,
    /// Its table.
    pub table: Table,
    /// Its number, below [`SHARDS`].
    pub index: u32,
}

impl ShardId {
    /// The shard that is responsible for a name, such as that of a group.
    #[must_use]
    pub fn of(namespace: &NamespaceName, table: Table, name: &str) -> Self {
        Self { namespace: namespace.clone(), table, index: crc32c(name.as_bytes()) % SHARDS }
    }

    /// All shards of a table in a namespace.
    pub fn all(namespace: &NamespaceName, table: Table) -> impl Iterator<Item = Self> + use<> {
        let namespace = namespace.clone();
        (0..SHARDS).map(move |index| Self { namespace: namespace.clone(), table, index })
    }

    /// The name whose hash selects the shard's bundle. No topic of this name is created.
    #[must_use]
    pub fn placement(&self) -> TopicName {
        let local = format!("__table-{}-{}", self.table as u8, self.index);
        TopicName::new(Domain::Persistent, self.namespace.clone(), &local).expect("a valid topic name")
    }

    /// The id under which the cursor log stores the shard's rows.
    pub fn topic_id(&self) -> TopicId {
        TopicId(FIRST_TOPIC_ID + ((self.table as u64) << 32) + u64::from(self.index))
    }
}

impl From<ShardId> for Key {
    fn from(id: ShardId) -> Self {
        Self::Topic(id.placement())
    }
}
