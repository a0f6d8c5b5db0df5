//! Tenants.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeSet;

/// A tenant's administrators and clusters.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[serde(expecting = "struct Tenant")] // part of the error body
#[schemars(rename = "Tenant")]
pub struct TenantInfo {
    /// The roles that may administer the tenant.
    #[serde(deserialize_with = "null_as_empty")]
    pub admin_roles: BTreeSet<String>,
    /// The clusters that its namespaces may use.
    #[serde(deserialize_with = "null_as_empty")]
    pub allowed_clusters: BTreeSet<String>,
}

/// Pulsar's clients send null for a list that is not set.
fn null_as_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<String>, D::Error> {
    Option::<BTreeSet<String>>::deserialize(deserializer).map(Option::unwrap_or_default)
}
