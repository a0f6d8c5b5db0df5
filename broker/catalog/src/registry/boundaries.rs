//! The bundle boundaries in a namespace's record.

use super::Namespaces;
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::policies::Policies;
use crate::policy_values::BundlesData;
use crate::record_cache::WriteResult;
use geminga_common::metadata::{Compare, Op, Txn};
use geminga_common::names::{Bundle, Bundles, NamespaceName};

/// Reads and changes the bundle boundaries of namespaces.
pub struct Boundaries<'a>(pub(crate) &'a Namespaces);

impl Boundaries<'_> {
    /// A namespace's bundles; `None` if it does not exist or its boundaries are corrupt.
    #[must_use]
    pub fn of(&self, namespace: &NamespaceName) -> Option<Bundles> {
        bundles_in(&*self.0.policies(namespace)?)
    }

    /// Like [`Self::of`], as a list.
    #[must_use]
    pub fn list(&self, namespace: &NamespaceName) -> Vec<Bundle> {
        let bundle = |range| Bundle { namespace: namespace.clone(), range };
        self.of(namespace).iter().flat_map(Bundles::ranges).map(bundle).collect()
    }

    /// Whether the bundle is one of its namespace's current bundles.
    #[must_use]
    pub fn contains(&self, bundle: &Bundle) -> bool {
        self.0.policies(&bundle.namespace).is_some_and(|policies| has_bundle(&policies, bundle))
    }

    /// Reads a namespace's record into the cache, without waiting for the watch.
    pub async fn reload(&self, namespace: &NamespaceName) -> Result<(), NamespaceError> {
        let key = self.0.keys().namespace(namespace);
        let found = self.0.store().get(&key).await?;
        let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(namespace.clone()))?;
        self.0.caches().namespaces.apply(&key, WriteResult::Written(found.mod_revision, Some(found.value)));
        Ok(())
    }

    /// Returns a transaction that replaces `parent` with `children`, which must cover it in ascending order.
    /// `None` if the namespace no longer has the parent, or would have too many bundles.
    pub async fn plan_split(
        &self,
        parent: &Bundle,
        children: &[Bundle],
    ) -> Result<Option<Txn>, NamespaceError> {
        let key = self.0.keys().namespace(&parent.namespace);
        let Some(found) = self.0.store().get(&key).await? else { return Ok(None) };
        let mut policies: Policies = decode(&found.value)?;
        let Some(mut bounds) = policies.bundles.bounds().filter(|_| has_bundle(&policies, parent)) else {
            return Ok(None);
        };
        bounds.extend(children.iter().skip(1).map(|child| child.range.lower()));
        bounds.sort_unstable();
        let Ok(bundles) = Bundles::from_bounds(bounds) else { return Ok(None) };
        let boundaries: Vec<String> = bundles.bounds().iter().map(|at| format!("0x{at:08x}")).collect();
        policies.bundles = BundlesData { num_bundles: boundaries.len() as i32 - 1, boundaries };
        let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
        Ok(Some(Txn { compares, ops: vec![Op::put(key, encode(&policies))] }))
    }
}

fn bundles_in(policies: &Policies) -> Option<Bundles> {
    Bundles::from_bounds(policies.bundles.bounds()?).ok()
}

/// Whether the bundle is one of those in its namespace's record.
pub fn has_bundle(policies: &Policies, bundle: &Bundle) -> bool {
    bundles_in(policies).is_some_and(|bundles| bundles.range_of(bundle.range.lower()) == bundle.range)
}
