//! The records of tenant quotas and resource groups, and the operations on them.
//!
//! Attaching a namespace to a group rewrites the group's record, and deleting a group compares the revision
//! of that record. So a group is never deleted while a namespace uses it.

use super::Namespaces;
use super::cas::{self, ATTEMPTS};
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::lenient_json;
use crate::policies::Policies;
use crate::tenant_limit::TenantLimit;
use geminga_api::quotas::{MetadataLimits, TenantQuota};
use geminga_common::metadata::{Compare, Op, Txn, list_all, list_all_keys};
use geminga_common::names::{NamespaceName, TenantName};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

const DEFAULT_NAMESPACES: u64 = 10_000;
const DEFAULT_METADATA_BYTES: u64 = 256 << 20;

/// Rates that the namespaces of a group share. As in Pulsar, 0 or less means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceGroup {
    /// Messages published per second.
    #[serde(deserialize_with = "lenient_json::int")]
    pub publish_rate_in_msgs: i32,
    /// Bytes published per second.
    #[serde(deserialize_with = "lenient_json::int")]
    pub publish_rate_in_bytes: i64,
    /// Messages delivered per second.
    #[serde(deserialize_with = "lenient_json::int")]
    pub dispatch_rate_in_msgs: i32,
    /// Bytes delivered per second.
    #[serde(deserialize_with = "lenient_json::int")]
    pub dispatch_rate_in_bytes: i64,
}

impl Default for ResourceGroup {
    fn default() -> Self {
        Self {
            publish_rate_in_msgs: -1,
            publish_rate_in_bytes: -1,
            dispatch_rate_in_msgs: -1,
            dispatch_rate_in_bytes: -1,
        }
    }
}

/// Access to the tenant quotas and resource groups of a [`Namespaces`]. Reads are served from memory.
#[derive(Clone, Copy)]
pub struct QuotaRecords<'a>(pub(crate) &'a Namespaces);

impl QuotaRecords<'_> {
    /// A tenant's quota. It is empty if none is set.
    #[must_use]
    pub fn of_tenant(self, tenant: &TenantName) -> TenantQuota {
        self.0
            .caches()
            .quotas
            .get(&self.0.keys().tenant_quota(tenant))
            .map(|quota| *quota)
            .unwrap_or_default()
    }

    /// The limits of a tenant's metadata.
    #[must_use]
    pub fn metadata_limits(self, tenant: &TenantName) -> MetadataLimits {
        let quota = self.of_tenant(tenant);
        let has_defaults = self.0.tenant(tenant).is_some_and(|record| record.has_default_quota);
        let limit =
            |set: Option<NonZeroU64>, default| set.map(NonZeroU64::get).or(has_defaults.then_some(default));
        MetadataLimits {
            max_namespaces: limit(quota.max_namespaces, DEFAULT_NAMESPACES),
            max_metadata_bytes: limit(quota.max_metadata_bytes, DEFAULT_METADATA_BYTES),
        }
    }

    /// Fails if a tenant may not have another namespace. The answer holds until the tenant's record changes.
    pub(super) async fn check_new_namespace(self, name: &NamespaceName) -> Result<(), NamespaceError> {
        /// The cache may lack this many new namespaces.
        const LAG_MAX: usize = 100;
        let Some(max) = self.metadata_limits(name.tenant()).max_namespaces else { return Ok(()) };
        let prefix = self.0.keys().namespaces_prefix(name.tenant());
        let cached = self.0.caches().namespaces.collect_under(&prefix, |_, _| Some(())).len();
        if (cached + LAG_MAX) as u64 >= max
            && list_all_keys(self.0.store(), &prefix).await?.len() as u64 >= max
        {
            return Err(NamespaceError::TenantLimit(TenantLimit::Namespaces(name.tenant().clone(), max)));
        }
        Ok(())
    }

    /// Replaces a tenant's quota. An empty quota deletes the record.
    ///
    /// # Errors
    /// The tenant does not exist, or a metadata error.
    pub async fn set_for_tenant(self, tenant: &TenantName, quota: TenantQuota) -> Result<(), NamespaceError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let key = keys.tenant_quota(tenant);
        let tenant_key = keys.tenant(tenant);
        let value = (quota != TenantQuota::default()).then(|| encode(&quota));
        let op = value.clone().map_or_else(|| Op::delete(key.clone()), |value| Op::put(key.clone(), value));
        for _ in 0..ATTEMPTS {
            let txn = Txn { compares: vec![Compare::Exists(tenant_key.clone())], ops: vec![op.clone()] };
            if let Some(applied) = cas::commit(store, &key, txn, value.clone()).await? {
                self.0.caches().quotas.apply(&key, applied);
                self.0.caches().notify();
                return Ok(());
            }
            if store.get(&tenant_key).await?.is_none() {
                return Err(NamespaceError::TenantNotFound(tenant.clone()));
            }
        }
        Err(NamespaceError::Conflict)
    }

    /// The names of all resource groups.
    #[must_use]
    pub fn groups(self) -> Vec<String> {
        let keys = self.0.keys();
        self.0
            .caches()
            .groups
            .collect_under(&keys.resource_groups_prefix(), |key, _| keys.resource_group_of_key(key))
    }

    /// A resource group's record.
    #[must_use]
    pub fn group(self, name: &str) -> Option<ResourceGroup> {
        self.0.caches().groups.get(&self.0.keys().resource_group(name)).map(|group| *group)
    }

    /// Creates or changes a resource group by compare-and-set; `change` may run several times. A new group
    /// starts without limits.
    ///
    /// # Errors
    /// The error from `change`, or a metadata error.
    pub async fn update_group(
        self,
        name: &str,
        change: impl Fn(ResourceGroup) -> Result<ResourceGroup, NamespaceError> + Send + Sync,
    ) -> Result<(), NamespaceError> {
        let key = self.0.keys().resource_group(name);
        let applied = cas::update(self.0.store(), &key, &mut |found| {
            let (before, compare) = match found {
                Some(found) => (decode(&found.value)?, Compare::ModRevision(key.clone(), found.mod_revision)),
                None => (ResourceGroup::default(), Compare::Absent(key.clone())),
            };
            let value = encode(&change(before)?);
            let txn = Txn { compares: vec![compare], ops: vec![Op::put(key.clone(), value.clone())] };
            Ok(cas::Step::Write(txn, Some(value)))
        })
        .await?;
        self.0.caches().groups.apply(&key, applied);
        self.0.caches().notify();
        Ok(())
    }

    /// Deletes a resource group that no namespace uses.
    ///
    /// # Errors
    /// The group does not exist or is in use, or a metadata error.
    pub async fn delete_group(self, name: &str) -> Result<(), NamespaceError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let key = keys.resource_group(name);
        for _ in 0..ATTEMPTS {
            let found = store.get(&key).await?.ok_or(NamespaceError::ResourceGroupNotFound)?;
            for namespace in list_all(store, &keys.all_namespaces_prefix()).await? {
                if decode::<Policies>(&namespace.value)?.resource_group_name.as_deref() == Some(name) {
                    return Err(NamespaceError::Refused("ResourceGroup is in use"));
                }
            }
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            let txn = Txn { compares, ops: vec![Op::delete(key.clone())] };
            if let Some(applied) = cas::commit(store, &key, txn, None).await? {
                self.0.caches().groups.apply(&key, applied);
                self.0.caches().notify();
                return Ok(());
            }
        }
        Err(NamespaceError::Conflict)
    }

    /// Puts a namespace into a resource group, and thereby takes it out of any other.
    ///
    /// # Errors
    /// The namespace or the group does not exist, or a metadata error.
    pub async fn attach(self, namespace: &NamespaceName, group: &str) -> Result<(), NamespaceError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let key = keys.namespace(namespace);
        let group_key = keys.resource_group(group);
        for _ in 0..ATTEMPTS {
            let found = store.get(&key).await?;
            let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(namespace.clone()))?;
            let stored_group = store.get(&group_key).await?.ok_or(NamespaceError::ResourceGroupNotFound)?;
            let value =
                encode(&Policies { resource_group_name: Some(group.to_owned()), ..decode(&found.value)? });
            let compares = vec![
                Compare::ModRevision(key.clone(), found.mod_revision),
                Compare::ModRevision(group_key.clone(), stored_group.mod_revision),
            ];
            let ops =
                vec![Op::put(key.clone(), value.clone()), Op::put(group_key.clone(), stored_group.value)];
            if let Some(applied) = cas::commit(store, &key, Txn { compares, ops }, Some(value)).await? {
                self.0.caches().namespaces.apply(&key, applied);
                self.0.caches().notify();
                return Ok(());
            }
        }
        Err(NamespaceError::Conflict)
    }
}
