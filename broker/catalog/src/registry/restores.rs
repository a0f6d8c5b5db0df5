//! Reserves the name of a namespace while it is restored, and creates its record last.
//!
//! Without that record no client reaches the namespace and no policy acts on it. The reservation keeps sweeps away
//! from its keys, and keeps anyone else from creating it.

use super::Namespaces;
use super::cas;
use super::sweep::Deleted;
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::policies::Policies;
use crate::policy_values::Persistence;
use geminga_common::metadata::{Compare, Op, Txn, list_all};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The namespace property that names the backup from which it was restored.
const ORIGIN_PROPERTY: &str = "geminga.restored-from";
/// Its default depends on whether the namespace has an incarnation.
const MQTT_EXTENSIONS_PROPERTY: &str = "mqtt.extensions";

/// The reservation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// Names the backup and the part of it that is restored.
    pub origin: String,
    /// The namespace's future persistence policy.
    pub persistence: Option<Persistence>,
    /// Its future policies for offloading, and no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offload: Option<Box<Policies>>,
}

pub(super) const UNFINISHED: &str =
    "a restore of this namespace has not finished. Repeat it, or cancel it with `geminga restore --abort`";

/// Reads and changes the reservations.
#[derive(Clone, Copy)]
pub struct Restores<'a>(pub &'a Namespaces);

impl Restores<'_> {
    /// A namespace's reservation, and a condition that holds for as long as it lasts.
    pub async fn get(self, name: &NamespaceName) -> Result<Option<(RestoreRecord, Compare)>, NamespaceError> {
        let Some(stored) = self.0.store().get(&self.0.keys().restore(name)).await? else { return Ok(None) };
        Ok(Some((decode(&stored.value)?, Compare::ModRevision(stored.key, stored.mod_revision))))
    }

    /// The origins of all reservations, by namespace.
    pub async fn origins(self) -> Result<BTreeMap<String, String>, NamespaceError> {
        let prefix = self.0.keys().restores_prefix();
        let mut origins = BTreeMap::new();
        for stored in list_all(self.0.store(), &prefix).await? {
            origins.insert(
                stored.key[prefix.len()..].to_owned(),
                decode::<RestoreRecord>(&stored.value)?.origin,
            );
        }
        Ok(origins)
    }

    /// The origin of the restore that has created a namespace, and whether it differs from a new one apart from topics.
    pub async fn existing(
        self,
        name: &NamespaceName,
    ) -> Result<Option<(Option<String>, bool)>, NamespaceError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let Some(stored) = store.get(&keys.namespace(name)).await? else { return Ok(None) };
        let policies = decode::<Policies>(&stored.value)?;
        let initial = self.0.initial_policies();
        let origin = policies.properties.get(ORIGIN_PROPERTY).cloned();
        let bundles = initial.bundles.clone();
        let mut is_used =
            Policies { incarnation: None, bounds_sessions: false, deleted: false, bundles, ..policies }
                != initial;
        for prefix in [
            keys.cursor_logs_prefix(name),
            keys.schemas_prefix(name),
            keys.subjects_prefix(name),
            keys.acls_prefix(name),
        ] {
            is_used |= !store.list_keys(&prefix, None, 1).await?.is_empty();
        }
        Ok(Some((origin, is_used)))
    }

    /// Reserves the name of a namespace that does not exist, after freeing the state of a deleted one.
    pub async fn reserve(self, name: &NamespaceName, record: &RestoreRecord) -> Result<(), NamespaceError> {
        let keys = self.0.keys();
        let value = encode(record);
        self.0.incarnations().sweep(Deleted::Namespace(name.clone())).await?;
        if self.0.has_topics(name).await? {
            return Err(NamespaceError::NamespaceNotEmpty(name.clone()));
        }
        let key = keys.restore(name);
        let compares =
            [keys.namespace(name), keys.deleted_namespace(name), key.clone()].map(Compare::Absent).into();
        let txn = Txn { compares, ops: vec![Op::put(&key, value.clone())] };
        cas::commit(self.0.store(), &key, txn, Some(value)).await?.map(drop).ok_or(NamespaceError::Conflict)
    }

    /// Replaces a reservation that still meets its condition. The requests of its restore then fail.
    pub async fn take_over(
        self,
        name: &NamespaceName,
        reserved: Compare,
        record: &RestoreRecord,
    ) -> Result<(), NamespaceError> {
        let key = self.0.keys().restore(name);
        let value = encode(record);
        let txn = Txn { compares: vec![reserved], ops: vec![Op::put(&key, value.clone())] };
        cas::commit(self.0.store(), &key, txn, Some(value)).await?.map(drop).ok_or(NamespaceError::Conflict)
    }

    /// Replaces the reservation with the namespace's record. Returns its incarnation, which is at least `epoch`: stored
    /// state may carry the ownership epochs of the source.
    pub async fn publish(
        self,
        name: &NamespaceName,
        mut policies: Policies,
        epoch: u64,
        origin: Option<String>,
    ) -> Result<u64, NamespaceError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let incarnations = self.0.incarnations();
        let (_, reserved) = self.get(name).await?.ok_or(NamespaceError::Conflict)?;
        let tenant = store.get(&keys.tenant(name.tenant())).await?;
        let tenant = tenant.ok_or_else(|| NamespaceError::TenantNotFound(name.tenant().clone()))?;
        incarnations.raise(epoch).await?;
        let incarnation = incarnations.next().await?.unwrap_or(epoch);
        if policies.incarnation.replace(incarnation).is_none() {
            policies
                .properties
                .entry(MQTT_EXTENSIONS_PROPERTY.to_owned())
                .or_insert_with(|| "false".to_owned());
        }
        policies.properties.extend(origin.map(|origin| (ORIGIN_PROPERTY.to_owned(), origin)));
        let key = keys.namespace(name);
        let value = encode(&policies);
        let unchanged = Compare::ModRevision(tenant.key.clone(), tenant.mod_revision);
        let txn = Txn {
            compares: vec![reserved, unchanged, Compare::Absent(key.clone())],
            ops: vec![
                Op::put(tenant.key, tenant.value),
                Op::put(&key, value.clone()),
                Op::delete(keys.restore(name)),
            ],
        };
        self.0.acls().refresh(name).await?;
        let applied = cas::commit(store, &key, txn, Some(value)).await?.ok_or(NamespaceError::Conflict)?;
        self.0.caches().namespaces.apply(&key, applied);
        self.0.caches().notify();
        Ok(incarnation)
    }
}
