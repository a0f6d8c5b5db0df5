//! Creates the tenants and namespaces that every cluster has: `public/default` and `pulsar/system`.

use super::caches::Caches;
use crate::cas::ATTEMPTS;
use crate::codec::encode;
use crate::error::NamespaceError;
use crate::policies::{Policies, Tenant};
use crate::record_cache::WriteResult;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome};
use geminga_common::names::{NamespaceName, TenantName};

/// Creates the missing built-in records in one transaction. New namespaces get `policies`.
pub(crate) async fn create_builtin(
    store: &dyn MetadataStore,
    keys: &Keys,
    caches: &Caches,
    cluster: &str,
    policies: &Policies,
) -> Result<(), NamespaceError> {
    let (public, pulsar) = (builtin_tenant("public"), builtin_tenant("pulsar"));
    let mut txn = Txn::default();
    let mut written = Vec::new();
    for tenant in [&public, &pulsar] {
        let key = keys.tenant(tenant);
        let record = Tenant { allowed_clusters: [cluster.to_owned()].into(), ..Tenant::default() };
        written.push((key, encode(&record), true));
    }
    for (tenant, local) in [(&public, "default"), (&pulsar, "system")] {
        let name = NamespaceName::new(tenant.clone(), local).expect("the literals are namespace names");
        written.push((keys.namespace(&name), encode(policies), false));
    }
    for _ in 0..ATTEMPTS {
        txn.compares.clear();
        txn.ops.clear();
        for (key, value, _) in &written {
            match store.get(key).await? {
                Some(found) => txn.compares.push(Compare::ModRevision(key.clone(), found.mod_revision)),
                None => {
                    txn.compares.push(Compare::Absent(key.clone()));
                    txn.ops.push(Op::put(key.clone(), value.clone()));
                }
            }
        }
        if txn.ops.is_empty() {
            return Ok(());
        }
        match store.txn(txn.clone()).await {
            Ok(TxnOutcome::Committed(revision)) => {
                for (key, value, is_tenant) in &written {
                    if !txn.compares.contains(&Compare::Absent(key.clone())) {
                        continue;
                    }
                    let applied = WriteResult::Written(revision, Some(value.clone()));
                    if *is_tenant {
                        caches.tenants.apply(key, applied);
                    } else {
                        caches.namespaces.apply(key, applied);
                    }
                }
                return Ok(());
            }
            // Read the records again, and retry if any is still missing.
            Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(NamespaceError::Conflict)
}

fn builtin_tenant(name: &str) -> TenantName {
    TenantName::parse(name).expect("a built-in tenant name must be valid")
}
