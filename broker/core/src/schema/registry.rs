//! Schema storage. Each topic has a head record that lists its versions, and one record per version.
//!
//! A version record consists of the description (encoded with [`crate::namespace::encode`]), a line feed, and
//! the unmodified bytes of the definition. The description contains no line feed, because JSON escapes them.

use super::compatibility::{Incompatibility, SchemaSource, check_change};
use super::types::{SchemaData, SchemaType, SchemaVersion};
use crate::namespace::{DecodeError, SchemaCompatibility, decode, encode};
use bytes::{Bytes, BytesMut};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Revision, Txn, TxnOutcome};
use geminga_common::names::TopicName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum schema versions per topic, including deleted ones. Limits the size of the record that lists them.
const VERSIONS_MAX: u64 = 20_000;
/// Maximum size of a definition in bytes. It must stay well below the metadata record size limit.
const DATA_BYTES_MAX: usize = 1 << 20;
const ATTEMPTS: usize = 32;

/// Why a schema operation failed.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    /// The topic has no schema, or does not have the requested version.
    #[error("Schema not found")]
    NotFound,
    /// The schema was rejected.
    #[error("Incompatible schema: {0}")]
    Incompatible(#[from] Incompatibility),
    /// The definition is too large.
    #[error("a schema definition of {0} bytes is larger than the {DATA_BYTES_MAX} bytes allowed")]
    TooLarge(usize),
    /// The schema type is unknown or cannot be stored.
    #[error("schema type {0} cannot be registered")]
    UnknownType(i32),
    /// The topic has reached the maximum number of versions.
    #[error("the topic has reached the {VERSIONS_MAX} schema versions allowed")]
    TooManyVersions,
    /// The record was modified concurrently; nothing was written.
    #[error("Concurrent modification")]
    Conflict,
    /// A stored record is corrupt or was written by a newer release.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The metadata store request failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
}

/// A schema with its version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredSchema {
    /// The version number.
    pub version: SchemaVersion,
    /// The schema.
    pub schema: SchemaData,
}

/// The list of a topic's schema versions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Head {
    next: u64,
    /// Version number and checksum of each schema added since the last deletion, oldest first.
    live: Vec<(u64, u32)>,
}

#[derive(Serialize, Deserialize)]
struct Description {
    schema_type: SchemaType,
    name: String,
    properties: BTreeMap<String, String>,
    timestamp_ms: u64,
    user: String,
}

/// Stores the versioned schemas of all topics in the metadata store. Cheap to clone.
#[derive(Clone)]
pub struct SchemaRegistry {
    store: Arc<dyn MetadataStore>,
    keys: Keys,
}

impl SchemaRegistry {
    /// Creates a registry that uses the cluster's metadata store.
    #[must_use]
    pub fn new(store: Arc<dyn MetadataStore>, cluster: &str) -> Self {
        Self { store, keys: Keys::new(cluster) }
    }

    /// The newest schema of a topic.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn latest(&self, topic: &TopicName) -> Result<Option<StoredSchema>, SchemaError> {
        // Retry if the schema is deleted between reading the version list and reading the version.
        for _ in 0..ATTEMPTS {
            let (head, _) = self.head(topic).await?;
            let Some((version, _)) = head.live.last() else {
                return Ok(None);
            };
            if let Some(stored) = self.read(topic, SchemaVersion(*version)).await? {
                return Ok(Some(stored));
            }
        }
        Err(SchemaError::Conflict)
    }

    /// Returns one version of a topic's schema, or `None` if it does not exist or was deleted.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn get(
        &self,
        topic: &TopicName,
        version: SchemaVersion,
    ) -> Result<Option<StoredSchema>, SchemaError> {
        self.read(topic, version).await
    }

    /// All schemas of a topic, oldest first.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn all(&self, topic: &TopicName) -> Result<Vec<StoredSchema>, SchemaError> {
        let (head, _) = self.head(topic).await?;
        let mut all = Vec::with_capacity(head.live.len());
        for (version, _) in head.live {
            all.extend(self.read(topic, SchemaVersion(version)).await?);
        }
        Ok(all)
    }

    /// The version of exactly this schema, if it is stored.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn version_of(
        &self,
        topic: &TopicName,
        schema: &SchemaData,
    ) -> Result<Option<SchemaVersion>, SchemaError> {
        let (head, _) = self.head(topic).await?;
        self.find_identical(topic, &head, schema).await
    }

    /// Returns the version of a schema, and registers the schema first if it is new.
    ///
    /// # Errors
    /// The schema is rejected, too large or of a type that cannot be stored, the topic has too many versions,
    /// or a metadata error.
    pub async fn get_or_create(
        &self,
        topic: &TopicName,
        schema: &SchemaData,
        strategy: SchemaCompatibility,
        source: SchemaSource,
    ) -> Result<SchemaVersion, SchemaError> {
        validate(schema)?;
        for _ in 0..ATTEMPTS {
            let (head, revision) = self.head(topic).await?;
            if let Some(version) = self.find_identical(topic, &head, schema).await? {
                return Ok(version);
            }
            let latest = match head.live.last() {
                Some((version, _)) => self.read(topic, SchemaVersion(*version)).await?,
                None => None,
            };
            check_change(latest.as_ref().map(|stored| &stored.schema), schema, strategy, source)?;
            if head.next >= VERSIONS_MAX {
                return Err(SchemaError::TooManyVersions);
            }
            let version = SchemaVersion(head.next);
            let mut after = head;
            after.next += 1;
            after.live.push((version.0, schema.sum()));
            let put = Op::put(self.version_key(topic, version), encode_version(schema));
            if self.write_head(topic, revision, &after, vec![put]).await? {
                return Ok(version);
            }
        }
        Err(SchemaError::Conflict)
    }

    /// Checks a consumer's schema against the topic's. `ALWAYS_INCOMPATIBLE` rejects every schema. Other
    /// strategies accept a schema that is identical to a stored one, and apply [`check_change`] to any other.
    ///
    /// # Errors
    /// The schema is rejected, the topic has no schema, or a metadata error.
    pub async fn check_consumer(
        &self,
        topic: &TopicName,
        schema: &SchemaData,
        strategy: SchemaCompatibility,
    ) -> Result<SchemaVersion, SchemaError> {
        let latest = self.latest(topic).await?.ok_or(SchemaError::NotFound)?;
        if strategy == SchemaCompatibility::AlwaysIncompatible {
            return Err(Incompatibility::AlwaysIncompatible.into());
        }
        if let Some(version) = self.version_of(topic, schema).await? {
            return Ok(version);
        }
        check_change(Some(&latest.schema), schema, strategy, SchemaSource::Consumer)?;
        Ok(latest.version)
    }

    /// Deletes all schemas of a topic. The deletion uses up a version number, even if the topic has no
    /// schema, as in Pulsar. Version numbers are never reused.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn delete(&self, topic: &TopicName) -> Result<SchemaVersion, SchemaError> {
        for _ in 0..ATTEMPTS {
            let (head, revision) = self.head(topic).await?;
            let version = SchemaVersion(head.next);
            let after = Head { next: head.next + 1, live: Vec::new() };
            if self.write_head(topic, revision, &after, Vec::new()).await? {
                self.drop_versions(topic, &head.live).await?;
                return Ok(version);
            }
        }
        Err(SchemaError::Conflict)
    }

    /// Deletes the records of schema versions that the topic's version list no longer has. If the broker
    /// crashes first, they stay in the metadata store, where only [`Self::get`] can find them.
    async fn drop_versions(&self, topic: &TopicName, live: &[(u64, u32)]) -> Result<(), SchemaError> {
        for chunk in live.chunks(geminga_common::metadata::TXN_OPS_MAX) {
            let ops =
                chunk.iter().map(|(v, _)| Op::delete(self.version_key(topic, SchemaVersion(*v)))).collect();
            self.store.txn(Txn { compares: Vec::new(), ops }).await?;
        }
        Ok(())
    }

    async fn find_identical(
        &self,
        topic: &TopicName,
        head: &Head,
        schema: &SchemaData,
    ) -> Result<Option<SchemaVersion>, SchemaError> {
        let sum = schema.sum();
        for (version, _) in head.live.iter().rev().filter(|(_, s)| *s == sum) {
            let stored = self.read(topic, SchemaVersion(*version)).await?;
            if stored.is_some_and(|stored| stored.schema.same_as(schema)) {
                return Ok(Some(SchemaVersion(*version)));
            }
        }
        Ok(None)
    }

    async fn head(&self, topic: &TopicName) -> Result<(Head, Option<Revision>), SchemaError> {
        match self.store.get(&self.keys.schema(topic)).await? {
            Some(record) => Ok((decode(&record.value)?, Some(record.mod_revision))),
            None => Ok((Head::default(), None)),
        }
    }

    async fn write_head(
        &self,
        topic: &TopicName,
        revision: Option<Revision>,
        head: &Head,
        mut ops: Vec<Op>,
    ) -> Result<bool, SchemaError> {
        let key = self.keys.schema(topic);
        let compare = match revision {
            Some(revision) => Compare::ModRevision(key.clone(), revision),
            None => Compare::Absent(key.clone()),
        };
        ops.push(Op::put(key, encode(head)));
        match self.store.txn(Txn { compares: vec![compare], ops }).await {
            Ok(TxnOutcome::Committed(_)) => Ok(true),
            // After an unknown outcome the caller reads the version list again and sees whether the write
            // applied.
            Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn version_key(&self, topic: &TopicName, version: SchemaVersion) -> String {
        format!("{}/{:020}", self.keys.schema(topic), version.0)
    }

    async fn read(
        &self,
        topic: &TopicName,
        version: SchemaVersion,
    ) -> Result<Option<StoredSchema>, SchemaError> {
        let Some(record) = self.store.get(&self.version_key(topic, version)).await? else {
            return Ok(None);
        };
        Ok(Some(StoredSchema { version, schema: decode_version(&record.value)? }))
    }
}

fn validate(schema: &SchemaData) -> Result<(), SchemaError> {
    if schema.data.len() > DATA_BYTES_MAX {
        return Err(SchemaError::TooLarge(schema.data.len()));
    }
    match schema.schema_type.name() {
        Some(_) => Ok(()),
        None => Err(SchemaError::UnknownType(schema.schema_type.0)),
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
