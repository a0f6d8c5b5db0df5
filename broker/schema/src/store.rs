//! Schema storage. Each topic has a head record that lists its versions, and one record per version, so that a
//! topic with many large schemas stays within the metadata store's record size limit. A version exists only while
//! the head lists it.
//!
//! A version record consists of the description (encoded with [`geminga_broker_catalog::encode`]), a line feed, and
//! the unmodified bytes of the definition. The description contains no line feed, because JSON escapes them.

use crate::error::SchemaError;
use crate::types::{SchemaData, SchemaType, SchemaVersion, StoredSchema};
use bytes::{Bytes, BytesMut};
use geminga_broker_catalog::{DecodeError, decode, encode};
use geminga_common::checksum::crc32c;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{
    Compare, MetaError, MetadataStore, Op, Revision, TXN_OPS_MAX, Txn, TxnOutcome, list_all_keys,
};
use geminga_common::names::{NamespaceName, TopicName, percent_decode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The list of a topic's schema versions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) next: u64,
    /// Version number and checksum of each schema added since the last deletion, oldest first.
    pub(crate) live: Vec<(u64, u32)>,
    /// The revision at which the record was read; `None` if there is no record.
    #[serde(skip)]
    pub(crate) revision: Option<Revision>,
}

impl Head {
    /// A number that changes with the list; 0 if there has never been a version.
    pub(crate) fn fingerprint(&self) -> u64 {
        if self.next == 0 { 0 } else { self.next << 32 | u64::from(crc32c(&encode(self))) }
    }

    /// The live versions, newest first.
    pub(crate) fn versions(&self) -> impl DoubleEndedIterator<Item = SchemaVersion> + use<'_> {
        self.live.iter().rev().map(|(version, _)| SchemaVersion(*version))
    }
}

#[derive(Serialize, Deserialize)]
struct Description {
    schema_type: SchemaType,
    name: String,
    properties: BTreeMap<String, String>,
    timestamp_ms: u64,
    user: String,
}

/// Reads and writes the schema records of all topics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    metadata: Arc<dyn MetadataStore>,
    keys: Keys,
}

impl Store {
    pub(crate) fn new(metadata: Arc<dyn MetadataStore>, keys: Keys) -> Self {
        Self { metadata, keys }
    }

    pub(crate) async fn head(&self, topic: &TopicName) -> Result<Head, SchemaError> {
        Ok(match self.metadata.get(&self.keys.schema(topic)).await? {
            Some(record) => Head { revision: Some(record.mod_revision), ..decode(&record.value)? },
            None => Head::default(),
        })
    }

    /// The topics of a namespace that have a version record.
    pub(crate) async fn topics(&self, namespace: &NamespaceName) -> Result<BTreeSet<String>, SchemaError> {
        let prefix = self.keys.schemas_prefix(namespace);
        let listed = list_all_keys(&*self.metadata, &prefix).await?;
        Ok(listed
            .iter()
            .filter_map(|it| percent_decode(it.key.strip_prefix(&prefix)?.split_once('/')?.0))
            .collect())
    }

    /// Reads a version record, whether or not the head lists it.
    pub(crate) async fn read(
        &self,
        topic: &TopicName,
        version: SchemaVersion,
    ) -> Result<Option<StoredSchema>, SchemaError> {
        let Some(record) = self.metadata.get(&self.version_key(topic, version)).await? else {
            return Ok(None);
        };
        Ok(Some(StoredSchema { version, schema: decode_version(&record.value)? }))
    }

    /// The records of the versions that a head lists, and then the head, each with the end of its key.
    pub(crate) async fn records(
        &self,
        topic: &TopicName,
        head: &Head,
    ) -> Result<Vec<(String, Bytes)>, SchemaError> {
        let mut records = Vec::new();
        let shared = self.keys.schema(topic).len();
        for (version, _) in &head.live {
            let key = self.version_key(topic, SchemaVersion(*version));
            let record = self.metadata.get(&key).await?.ok_or(SchemaError::Conflict)?;
            records.push((key[shared..].to_owned(), record.value));
        }
        records.push((String::new(), encode(head)));
        Ok(records)
    }

    /// The size of a version's record.
    pub(crate) fn version_bytes(&self, topic: &TopicName, schema: &SchemaData) -> usize {
        self.version_key(topic, SchemaVersion(0)).len() + encode_version(schema).len()
    }

    /// Adds a schema as version `head.next`. Returns `false` if the head has changed since it was read.
    pub(crate) async fn append(
        &self,
        topic: &TopicName,
        mut head: Head,
        schema: &SchemaData,
    ) -> Result<bool, SchemaError> {
        let version = Op::put(self.version_key(topic, SchemaVersion(head.next)), encode_version(schema));
        head.live.push((head.next, schema.sum()));
        head.next += 1;
        self.commit(topic, &head, vec![version, Op::put(self.keys.schema(topic), encode(&head))]).await
    }

    /// Empties the version list, which uses up a version number. Returns `false` if the head has changed.
    pub(crate) async fn clear(&self, topic: &TopicName, head: &Head) -> Result<bool, SchemaError> {
        let cleared = Head { next: head.next + 1, ..Head::default() };
        self.commit(topic, head, vec![Op::put(self.keys.schema(topic), encode(&cleared))]).await
    }

    /// Removes a head without versions, so that numbering restarts. Returns `false` if the head has changed.
    pub(crate) async fn remove_head(&self, topic: &TopicName, head: &Head) -> Result<bool, SchemaError> {
        self.commit(topic, head, vec![Op::delete(self.keys.schema(topic))]).await
    }

    /// Deletes the version records from before the last deletion, including those that a crash left behind.
    /// Returns `false` if the head has changed.
    pub(crate) async fn sweep(&self, topic: &TopicName, head: &Head) -> Result<bool, SchemaError> {
        let prefix = format!("{}/", self.keys.schema(topic));
        let end = head.versions().next_back().map_or(head.next, |oldest_live| oldest_live.0);
        loop {
            // A listing returns the values too, so read only the oldest record and derive the next keys from it.
            let oldest = self.metadata.list(&prefix, None, 1).await?;
            let oldest =
                oldest.first().and_then(|record| record.key.strip_prefix(&prefix)?.parse::<u64>().ok());
            let Some(start) = oldest.filter(|oldest| *oldest < end) else { return Ok(true) };
            let delete = |version| Op::delete(self.version_key(topic, SchemaVersion(version)));
            let deletions = (start..end).take(TXN_OPS_MAX - 1).map(delete).collect();
            if !self.commit(topic, head, deletions).await? {
                return Ok(false);
            }
        }
    }

    /// Runs `ops` if the head is unchanged since it was read.
    async fn commit(&self, topic: &TopicName, head: &Head, ops: Vec<Op>) -> Result<bool, SchemaError> {
        let key = self.keys.schema(topic);
        let compare = match head.revision {
            Some(revision) => Compare::ModRevision(key, revision),
            None => Compare::Absent(key),
        };
        match self.metadata.txn(Txn { compares: vec![compare], ops }).await {
            Ok(TxnOutcome::Committed(_)) => Ok(true),
            // After an unknown outcome the caller reads the head again and sees whether the write applied.
            Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn version_key(&self, topic: &TopicName, version: SchemaVersion) -> String {
        format!("{}/{:020}", self.keys.schema(topic), version.0)
    }
}

fn encode_version(schema: &SchemaData) -> Bytes {
    let description = Description {
        schema_type: schema.schema_type,
        name: schema.name.clone(),
        properties: schema.properties.clone(),
        timestamp_ms: schema.timestamp_ms,
        user: schema.user.clone(),
    };
    let head = encode(&description);
    let mut out = BytesMut::with_capacity(head.len() + 1 + schema.data.len());
    out.extend_from_slice(&head);
    out.extend_from_slice(b"\n");
    out.extend_from_slice(&schema.data);
    out.freeze()
}

fn decode_version(value: &Bytes) -> Result<SchemaData, DecodeError> {
    let at = value.iter().position(|byte| *byte == b'\n').unwrap_or(value.len());
    let description: Description = decode(&value[..at])?;
    let data = if at < value.len() { value.slice(at + 1..) } else { Bytes::new() };
    Ok(SchemaData {
        schema_type: description.schema_type,
        name: description.name,
        data,
        properties: description.properties,
        timestamp_ms: description.timestamp_ms,
        user: description.user,
    })
}
