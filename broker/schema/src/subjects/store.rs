//! The keys of a namespace's subjects, and the transaction that changes them.
//!
//! | Key below [`Keys::subjects_prefix`] | Record |
//! |---|---|
//! | `state` | [`State`] |
//! | `s/{subject}` | [`Subject`] |
//! | `i/{id}` | [`Schema`] |
//! | `g/{guid}` | the id of the schema with this hash, or with this GUID at a mirror's source |
//! | `u/{id}/{subject}` | empty; the subject has a version with this id |
//!
//! Every change compares and rewrites `state`, so the changes of a namespace are serializable, on any broker.
//!
//! [`Keys::subjects_prefix`]: geminga_common::metadata::keys::Keys::subjects_prefix

use super::error::SubjectError;
use super::records::{Schema, State, Subject};
use bytes::Bytes;
use geminga_broker_catalog::{Namespaces, decode, encode};
use geminga_common::metadata::{
    Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome, list_all, list_all_keys,
};
use geminga_common::names::{NamespaceName, percent_decode, percent_encode};
use geminga_common::tenant_pool::{TenantPool, Turn};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most attempts of one change. A broker whose queue of changes is long can win many times in a row.
pub(super) const ATTEMPTS: usize = 1000;

pub(super) type Result<T> = std::result::Result<T, SubjectError>;

/// The subjects of one namespace. Nothing is cached, so a client reads its writes through any broker.
pub struct Subjects {
    namespaces: Namespaces,
    namespace: NamespaceName,
    metadata: Arc<dyn MetadataStore>,
    prefix: String,
    pool: TenantPool,
}

pub(super) fn subject_key(subject: &str) -> String {
    format!("s/{}", percent_encode(subject))
}

pub(super) fn schema_key(id: u32) -> String {
    format!("i/{id:010}")
}

pub(super) fn guid_key(guid: &str) -> String {
    format!("g/{}", percent_encode(guid))
}

pub(super) fn usage_key(id: u32, subject: &str) -> String {
    format!("u/{id:010}/{}", percent_encode(subject))
}

impl Subjects {
    pub(crate) fn new(namespaces: &Namespaces, namespace: &NamespaceName, pool: TenantPool) -> Self {
        Self {
            prefix: namespaces.cluster_keys().subjects_prefix(namespace),
            metadata: namespaces.metadata(),
            namespaces: namespaces.clone(),
            namespace: namespace.clone(),
            pool,
        }
    }

    /// Every change holds a turn, so the changes on one broker queue instead of conflicting.
    pub(super) async fn turn(&self) -> Turn {
        self.pool.turn(self.namespace.tenant()).await
    }

    pub(super) async fn read<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        let found = self.metadata.get(&format!("{}{key}", self.prefix)).await?;
        Ok(found.map(|record| decode(&record.value)).transpose()?)
    }

    /// A subject's record, which is empty if it does not exist.
    pub(super) async fn subject(&self, name: &str) -> Result<Subject> {
        Ok(self.read(&subject_key(name)).await?.unwrap_or_default())
    }

    /// The subjects whose names start with `start`.
    pub(super) async fn subjects(&self, start: &str) -> Result<BTreeMap<String, Subject>> {
        let all = format!("{}{}", self.prefix, subject_key(""));
        let mut subjects = BTreeMap::new();
        for record in list_all(&*self.metadata, &format!("{}{}", self.prefix, subject_key(start))).await? {
            subjects
                .insert(percent_decode(&record.key[all.len()..]).unwrap_or_default(), decode(&record.value)?);
        }
        Ok(subjects)
    }

    pub(super) async fn stored_schema(&self, id: u32) -> Result<Option<Schema>> {
        self.read(&schema_key(id)).await
    }

    pub(super) async fn state(&self) -> Result<State> {
        Ok(self.read("state").await?.unwrap_or_default())
    }

    /// The subjects that have a version with this id, even a soft deleted one.
    pub(super) async fn users_of(&self, id: u32) -> Result<Vec<String>> {
        let prefix = format!("{}{}", self.prefix, usage_key(id, ""));
        let keys = list_all_keys(&*self.metadata, &prefix).await?;
        Ok(keys.iter().filter_map(|it| percent_decode(&it.key[prefix.len()..])).collect())
    }

    /// Starts a change. It commits only if nothing has changed since, so make all reads after this.
    pub(super) async fn begin(&self) -> Result<Change> {
        let guard = self.namespaces.creation_guard(&self.namespace).await?;
        let key = format!("{}state", self.prefix);
        let (state, unchanged) = match self.metadata.get(&key).await? {
            Some(found) => (decode(&found.value)?, Compare::ModRevision(key, found.mod_revision)),
            None => (State::default(), Compare::Absent(key)),
        };
        Ok(Change { state, compares: vec![guard, unchanged], writes: BTreeMap::new(), growth: 0 })
    }

    /// Whether nothing has changed since a change began. Otherwise its reads may contradict each other.
    pub(super) async fn is_current(&self, change: Change) -> Result<bool> {
        Ok(self.metadata.txn(Txn { compares: change.compares, ops: Vec::new() }).await?
            != TxnOutcome::CompareFailed)
    }

    /// Returns `false` if the caller must start again. The change may then have been made, or not.
    pub(super) async fn commit(&self, mut change: Change) -> Result<bool> {
        let _admitted =
            self.namespaces.metadata_quota().admit(self.namespace.tenant(), change.growth as usize).await?;
        change.writes.insert("state".to_owned(), Some(encode(&change.state)));
        let ops = change.writes.into_iter().map(|(key, value)| match value {
            Some(value) => Op::put(format!("{}{key}", self.prefix), value),
            None => Op::delete(format!("{}{key}", self.prefix)),
        });
        match self.metadata.txn(Txn { compares: change.compares, ops: ops.collect() }).await {
            Ok(TxnOutcome::Committed(_)) => Ok(true),
            Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// The writes of one transaction.
pub(super) struct Change {
    pub(super) state: State,
    compares: Vec<Compare>,
    /// The new value of each key; `None` deletes it.
    pub(super) writes: BTreeMap<String, Option<Bytes>>,
    /// About the bytes that it adds to the tenant's metadata.
    pub(super) growth: u64,
}

impl Change {
    /// Stores a subject, or deletes it if it is empty.
    pub(super) fn put_subject(&mut self, name: &str, subject: &Subject) {
        self.writes.insert(subject_key(name), (*subject != Subject::default()).then(|| encode(subject)));
    }
}

/// What a version adds to [`State::bytes`], apart from its schema.
pub(super) fn version_bytes(subject: &str) -> u64 {
    300 + 2 * subject.len() as u64
}

pub(super) fn schema_bytes(schema: &Schema) -> u64 {
    300 + encode(schema).len() as u64
}
