//! The keys that hold credentials: users, revoked tokens, and mirrors with their logins at the source.

use super::Keys;
use crate::names::{NamespaceName, TenantName, percent_encode};

impl Keys {
    /// The key of a namespace's mirror, or without a namespace the prefix of all.
    #[must_use]
    pub fn mirror(&self, namespace: Option<&NamespaceName>) -> String {
        self.at(format_args!("mirror/{}", namespace.map(ToString::to_string).unwrap_or_default()))
    }

    /// The key prefix of the users of all tenants.
    #[must_use]
    pub fn all_users_prefix(&self) -> String {
        self.at(format_args!("usr/"))
    }

    /// The key of a user. An empty `name` gives the prefix of all users of the tenant.
    #[must_use]
    pub fn user(&self, tenant: &TenantName, name: &str) -> String {
        self.at(format_args!("usr/{tenant}/{}", percent_encode(name)))
    }

    /// The key of a revoked token. An empty `id` gives the prefix of all.
    #[must_use]
    pub fn revoked_token(&self, id: &str) -> String {
        self.at(format_args!("revoked/{}", percent_encode(id)))
    }
}
