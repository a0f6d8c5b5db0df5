//! The records of Iceberg tables. The built-in catalog commits by replacing the metadata file in a record.

use super::Namespaces;
use super::cas::{self, Step};
use super::non_persistent::existence_key;
use crate::changes::Feed;
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use geminga_api::tables::TablePolicy;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetadataStore, Op, Record, Txn};
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use geminga_proto_tables::Summary;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;

/// A topic's table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TableRecord {
    /// Random, and part of the keys of its files.
    pub id: u64,
    /// The name of the object store that has them.
    pub store: String,
    /// Their URL, as query engines write it.
    pub location: String,
    /// Whether the external catalog has the table.
    pub is_external: bool,
    /// Whether its catalog has created it. It is never created again, because a new table would sweep the old one's files.
    pub is_created: bool,
    /// In the built-in catalog: the current metadata file and its size.
    pub metadata: Option<(String, u64)>,
    /// The state after the last commit.
    pub summary: Summary,
    /// Why the last maintenance failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A table whose files have yet to be deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DroppedTable {
    /// The topic that had it.
    pub topic: TopicName,
    /// Its last record.
    pub table: TableRecord,
}

/// What follows from the cached records.
#[derive(Default)]
pub(crate) struct TableIndex {
    bytes: Mutex<HashMap<TenantName, u64>>,
    changes: Feed<TopicName>,
}

impl TableIndex {
    pub(super) fn update(&self, topic: &TopicName, old: Option<&TableRecord>, new: Option<&TableRecord>) {
        let size = |record: Option<&TableRecord>| record.map_or(0, |it| it.summary.bytes);
        let mut bytes = self.bytes.lock();
        let total = bytes.remove(topic.tenant()).unwrap_or(0) + size(new) - size(old);
        bytes.extend((total > 0).then(|| (topic.tenant().clone(), total)));
        drop(bytes);
        self.changes.send(topic);
    }
}

/// The transaction that drops the table in a stored record.
pub(super) fn dropping(keys: &Keys, stored: &Record) -> Result<Txn, NamespaceError> {
    let table: TableRecord = decode(&stored.value)?;
    let key = keys.dropped_table(table.id);
    let dropped =
        keys.table_of_key(&stored.key).map(|topic| Op::put(key, encode(&DroppedTable { topic, table })));
    let unchanged = Compare::ModRevision(stored.key.clone(), stored.mod_revision);
    Ok(Txn { compares: vec![unchanged], ops: dropped.into_iter().chain([Op::delete(&stored.key)]).collect() })
}

/// Reads and changes records without a cache, so that offline tools can too.
#[derive(Clone)]
pub struct TableStore {
    /// The metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// The cluster's keys.
    pub keys: Keys,
}

impl TableStore {
    /// The current record.
    pub async fn read(&self, topic: &TopicName) -> Result<Option<TableRecord>, NamespaceError> {
        Ok(self.metadata.get(&self.keys.table(topic)).await?.map(|it| decode(&it.value)).transpose()?)
    }

    /// Changes the record of the table `id`, unless `change` returns false or the table was dropped. Returns whether the
    /// change is stored. `change` may see its own result, if a write had an unknown outcome.
    pub async fn update(
        &self,
        topic: &TopicName,
        id: u64,
        change: &(dyn Fn(&mut TableRecord) -> bool + Sync),
    ) -> Result<bool, NamespaceError> {
        let key = self.keys.table(topic);
        let mut is_stored = false;
        let mut decide = |found: Option<Record>| {
            let old: Option<TableRecord> = found.as_ref().map(|it| decode(&it.value)).transpose()?;
            let mut new = old.clone().filter(|it| it.id == id);
            is_stored = new.as_mut().is_some_and(change);
            Ok(if is_stored && new != old {
                Step::replace(&key, found.as_ref(), &new)
            } else {
                Step::Unchanged
            })
        };
        cas::update(&*self.metadata, &key, &mut decide).await?;
        Ok(is_stored)
    }

    /// Forgets a dropped table, after its files were deleted.
    pub async fn forget(&self, id: u64) -> Result<(), NamespaceError> {
        let ops = vec![Op::delete(self.keys.dropped_table(id))];
        Ok(self.metadata.txn(Txn { compares: Vec::new(), ops }).await.map(drop)?)
    }
}

/// The tables as this broker has cached them.
#[derive(Clone, Copy)]
pub struct TableRecords<'a>(pub &'a Namespaces);

impl<'a> TableRecords<'a> {
    /// The table of a topic or partition.
    #[must_use]
    pub fn get(self, topic: &TopicName) -> Option<Arc<TableRecord>> {
        let tables = &self.0.caches().tables;
        if tables.is_empty() { None } else { tables.get(&self.0.keys().table(topic)) }
    }

    /// The tables of a namespace, or all.
    #[must_use]
    pub fn list(self, namespace: Option<&NamespaceName>) -> Vec<(TopicName, Arc<TableRecord>)> {
        let keys = self.0.keys();
        let prefix = namespace.map(|it| keys.tables_prefix(it)).unwrap_or_default();
        self.0.caches().tables.collect_under(&prefix, |key, it| Some((keys.table_of_key(key)?, it.clone())))
    }

    /// The tables whose files have yet to be deleted.
    #[must_use]
    pub fn dropped(self) -> Vec<Arc<DroppedTable>> {
        self.0.caches().dropped_tables.collect_under("", |_, it| Some(it.clone()))
    }

    /// The size of a tenant's tables.
    #[must_use]
    pub fn bytes_of(self, tenant: &TenantName) -> u64 {
        self.0.caches().table_index.bytes.lock().get(tenant).copied().unwrap_or(0)
    }

    /// Reports each topic whose record changes.
    #[must_use]
    pub fn changes(self) -> &'a Feed<TopicName> {
        &self.0.caches().table_index.changes
    }

    /// The policy in effect on a topic. The broker's own topics have none.
    #[must_use]
    pub fn policy(self, topic: &TopicName) -> Option<TablePolicy> {
        let own = self.0.topic_record(&topic.base()).and_then(|it| it.policies.table);
        let policy = own.or_else(|| self.0.policies(topic.namespace())?.table);
        policy.filter(|_| topic.is_persistent() && !crate::reserved::is_system_topic(topic))
    }

    /// Like [`Self::policy`], without waiting for the watches.
    pub async fn current_policy(self, topic: &TopicName) -> Result<Option<TablePolicy>, NamespaceError> {
        let caches = self.0.caches();
        caches.topics.refresh(self.0.store(), &self.0.keys().topic_settings(topic)).await?;
        caches.namespaces.refresh(self.0.store(), &self.0.keys().namespace(topic.namespace())).await?;
        Ok(self.policy(topic))
    }

    /// Stores the first record of a topic's table, unless it has one. Fails if the topic does not exist.
    pub async fn create(self, topic: &TopicName, record: &TableRecord) -> Result<(), NamespaceError> {
        let keys = self.0.keys();
        let key = keys.table(topic);
        let is_partitioned = self.0.partitioned(topic).is_some();
        let exists = Compare::Exists(if is_partitioned {
            keys.partitioned(topic)
        } else {
            existence_key(keys, topic)
        });
        let value = encode(record);
        let txn = Txn {
            compares: vec![Compare::Absent(key.clone()), exists],
            ops: vec![Op::put(&key, value.clone())],
        };
        cas::commit(self.0.store(), &key, txn, Some(value)).await?;
        self.0.caches().tables.refresh(self.0.store(), &key).await?;
        self.get(topic).map(drop).ok_or(NamespaceError::Conflict)
    }

    /// Drops a topic's table. Returns whether it had one.
    pub async fn drop(self, topic: &TopicName) -> Result<bool, NamespaceError> {
        let key = self.0.keys().table(topic);
        let mut has_existed = false;
        let mut decide = |found: Option<Record>| {
            has_existed |= found.is_some();
            found.map_or(Ok(Step::Unchanged), |it| Ok(Step::Write(dropping(self.0.keys(), &it)?, None)))
        };
        let applied = cas::update(self.0.store(), &key, &mut decide).await?;
        self.0.caches().tables.apply(&key, applied);
        Ok(has_existed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_record_is_stable() {
        let stored = r#"{"id":7,"store":"eu","location":"s3://b/c/tables/t/0000000000000007","is_external":false,
            "is_created":true,"metadata":["metadata/x",9],"summary":{"rows":1,"files":2,"bytes":3,"missed":4,
            "committed_ms":5,"updated_ms":8,"oldest_ms":6,"due_ms":null},"error":"full"}"#;
        let record: TableRecord = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), stored.split_whitespace().collect::<String>());
    }
}
