//! The cluster's isolation policies and failure domains. They share one record, `cfg/placement`, so that a
//! change can be checked against all of them.

use super::Namespaces;
use super::cas::{self, Step};
use crate::codec::decode;
use crate::error::NamespaceError;
use geminga_common::metadata::keys::Keys;
use geminga_common::names::NamespaceName;
use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most memory that one compiled pattern may take.
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// Reserves brokers for namespaces. All strings are regular expressions that must match a whole name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IsolationPolicy {
    /// The namespaces to which the policy applies.
    pub namespaces: Vec<String>,
    /// The brokers that serve these namespaces, and no namespace without a policy.
    pub primary: Vec<String>,
    /// The brokers that also serve them while fewer than `min_available` primary brokers are available.
    pub secondary: Vec<String>,
    /// The number of available primary brokers below which secondary brokers are used.
    pub min_available: u32,
    /// The CPU use in percent above which a primary broker does not count as available.
    pub usage_threshold: u32,
}

/// All isolation policies and failure domains of the cluster, by name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementPolicies {
    /// The isolation policies. If several match a namespace, the first by name applies.
    pub isolation: BTreeMap<String, IsolationPolicy>,
    /// The names of the brokers in each failure domain.
    pub failure_domains: BTreeMap<String, BTreeSet<String>>,
}

/// Compiles a pattern of an [`IsolationPolicy`].
///
/// # Errors
/// The pattern is not a valid regular expression, or is too large.
pub fn whole_name_pattern(pattern: &str) -> Result<Regex, regex::Error> {
    let compile = |pattern: &str| RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build();
    // A pattern such as `a)(b` is valid only inside the group below, so check it alone first.
    compile(pattern)?;
    compile(&format!("^(?:{pattern})$"))
}

/// Reads and changes the records that restrict which brokers serve a namespace.
pub struct PlacementRecords<'a>(pub(crate) &'a Namespaces);

impl PlacementRecords<'_> {
    pub(crate) fn key(keys: &Keys) -> String {
        keys.cfg("placement")
    }

    /// The isolation policies and failure domains.
    #[must_use]
    pub fn get(&self) -> Arc<PlacementPolicies> {
        self.0.caches().placement.get(&Self::key(self.0.keys())).unwrap_or_default()
    }

    /// The namespaces of each anti-affinity group, in name order.
    #[must_use]
    pub fn anti_affinity_groups(&self) -> BTreeMap<String, Vec<NamespaceName>> {
        let mut groups = BTreeMap::<String, Vec<NamespaceName>>::new();
        for (namespace, group) in self.0.caches().anti_affinity.lock().iter() {
            groups.entry(group.clone()).or_default().push(namespace.clone());
        }
        groups
    }

    /// The zone of each namespace that prefers one.
    #[must_use]
    pub fn preferred_zones(&self) -> Arc<BTreeMap<NamespaceName, String>> {
        self.0.caches().preferred_zones.lock().clone()
    }

    /// Changes the policies by compare-and-set; `change` may run several times. If it returns an error,
    /// nothing is written and that error is the inner result.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn update<E: Send>(
        &self,
        change: impl Fn(&mut PlacementPolicies) -> Result<(), E> + Send + Sync,
    ) -> Result<Result<(), E>, NamespaceError> {
        let key = Self::key(self.0.keys());
        let mut outcome = Ok(());
        let applied = cas::update(self.0.store(), &key, &mut |found| {
            let stored = found.as_ref().map(|found| decode(&found.value)).transpose()?;
            let mut policies: PlacementPolicies = stored.unwrap_or_default();
            outcome = change(&mut policies);
            Ok(if outcome.is_ok() { Step::replace(&key, found.as_ref(), &policies) } else { Step::Unchanged })
        })
        .await?;
        self.0.caches().placement.apply(&key, applied);
        Ok(outcome)
    }
}
