//! Skips the schema versions and ids that a metadata rollback has erased. Surviving messages may name them, and must not
//! be decoded with another schema.

use crate::error::SchemaError;
use crate::store::Head;
use crate::subjects::State;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_catalog::{decode, encode};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn, list_all_keys};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// Far more than one topic gets between two backups. It keeps the bytes of a version small, because Pulsar's Python client
/// decodes them as text.
const SKIPPED_VERSIONS: u64 = 1024;
/// Far more than the schema registry of a namespace issues between two backups.
const SKIPPED_IDS: u32 = 100_000;
/// The last segment of the key that holds the counter of a schema registry.
const STATE: &str = "state";
/// The most writes at a time.
const CONCURRENCY: usize = 64;

/// Advances the counter of each topic and schema registry. One that has no counter yet may have had its first schema since
/// the backup, so it gets one. No broker may run.
///
/// # Errors
/// The metadata store has failed, or a record cannot be decoded. Calling it again is safe.
pub async fn skip_versions(metadata: &dyn MetadataStore, keys: &Keys) -> Result<(), SchemaError> {
    let topics = list_all_keys(metadata, &keys.all_topics_prefix()).await?;
    let topics = topics.iter().filter_map(|listed| keys.topic_of_key(&listed.key));
    create_missing(metadata, topics.map(|topic| keys.schema(&topic)).collect(), encode(&Head::default()))
        .await?;
    let namespaces = list_all_keys(metadata, &keys.all_namespaces_prefix()).await?;
    let namespaces = namespaces.iter().filter_map(|listed| keys.namespace_of_key(&listed.key));
    let states = namespaces.map(|namespace| keys.subjects_prefix(&namespace) + STATE).collect();
    create_missing(metadata, states, encode(&State::default())).await?;
    let skip_versions = |head: &mut Head| head.next += SKIPPED_VERSIONS;
    change_all(metadata, &keys.all_schemas_prefix(), |_| true, skip_versions).await?;
    // Imports may have used ids up to the limit of a signed integer.
    let skip_ids = |state: &mut State| {
        if state.last_id < i32::MAX.unsigned_abs() - 2 * SKIPPED_IDS {
            state.last_id += SKIPPED_IDS;
        }
    };
    change_all(metadata, &keys.all_subjects_prefix(), |name| name == STATE, skip_ids).await
}

async fn create_missing(
    metadata: &dyn MetadataStore,
    keys: BTreeSet<String>,
    value: Bytes,
) -> Result<(), MetaError> {
    let create = |key: String| {
        metadata
            .txn(Txn { compares: vec![Compare::Absent(key.clone())], ops: vec![Op::put(key, value.clone())] })
    };
    let mut writes = stream::iter(keys).map(create).buffer_unordered(CONCURRENCY);
    while writes.try_next().await?.is_some() {}
    Ok(())
}

/// Changes the chosen records with keys of the form `{prefix}{tenant}/{namespace}/{name}`.
async fn change_all<T: Serialize + DeserializeOwned>(
    metadata: &dyn MetadataStore,
    prefix: &str,
    is_chosen: fn(&str) -> bool,
    change: impl Fn(&mut T),
) -> Result<(), SchemaError> {
    for listed in list_all_keys(metadata, prefix).await? {
        let parts: Vec<_> = listed.key[prefix.len()..].split('/').collect();
        if matches!(parts[..], [_, _, name] if is_chosen(name))
            && let Some(stored) = metadata.get(&listed.key).await?
        {
            let mut record = decode(&stored.value)?;
            change(&mut record);
            metadata
                .txn(Txn { compares: Vec::new(), ops: vec![Op::put(stored.key, encode(&record))] })
                .await?;
        }
    }
    Ok(())
}
