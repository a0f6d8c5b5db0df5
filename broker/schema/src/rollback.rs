//! Skips the schema versions and ids that a metadata rollback has erased. Surviving messages may name them, and must not
//! be decoded with another schema.

use crate::error::SchemaError;
use crate::store::Head;
use crate::subjects::State;
use geminga_broker_catalog::{decode, encode};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Op, Txn, list_all_keys};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Far more than one topic gets between two backups. It keeps the bytes of a version small, because Pulsar's Python client
/// decodes them as text.
const SKIPPED_VERSIONS: u64 = 1024;
/// Far more than the schema registry of a namespace issues between two backups.
const SKIPPED_IDS: u32 = 100_000;

/// Advances the counter of each topic and schema registry that has one. No broker may run.
///
/// # Errors
/// The metadata store has failed, or a record cannot be decoded. Calling it again is safe.
pub async fn skip_versions(metadata: &dyn MetadataStore, keys: &Keys) -> Result<(), SchemaError> {
    let skip_versions = |head: &mut Head| head.next += SKIPPED_VERSIONS;
    change_all(metadata, &keys.all_schemas_prefix(), |_| true, skip_versions).await?;
    // Imports may have used ids up to the limit of a signed integer.
    let skip_ids = |state: &mut State| {
        if state.last_id < i32::MAX.unsigned_abs() - 2 * SKIPPED_IDS {
            state.last_id += SKIPPED_IDS;
        }
    };
    change_all(metadata, &keys.all_subjects_prefix(), |name| name == "state", skip_ids).await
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
