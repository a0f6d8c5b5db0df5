//! The keys that control access: ACLs, users, revoked tokens, and mirrors with their logins at the source.

use super::Keys;
use crate::names::{NamespaceName, TenantName, percent_encode};

impl Keys {
    /// The key that records that a form of the console was sent.
    #[must_use]
    pub fn sent_form(&self, digest: u64) -> String {
        self.at(format_args!("form/{digest:016x}"))
    }

    /// The key prefix of the ACLs of all namespaces.
    #[must_use]
    pub fn all_acls_prefix(&self) -> String {
        self.at(format_args!("acl/"))
    }

    /// The key prefix of a namespace's ACLs.
    #[must_use]
    pub fn acls_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("acl/{namespace}/"))
    }

    /// The key of an ACL. An empty `hash` gives the prefix of all ACLs of the role.
    #[must_use]
    pub fn acl(&self, namespace: &NamespaceName, role: &str, hash: &str) -> String {
        self.at(format_args!("acl/{namespace}/{}/{hash}", percent_encode(role)))
    }

    /// Parses the namespace from an [`Self::acl`] key.
    #[must_use]
    pub fn namespace_of_acl_key(&self, key: &str) -> Option<NamespaceName> {
        let [tenant, local, _, _] = self.segments("acl", key)?;
        NamespaceName::new(TenantName::parse(tenant).ok()?, local).ok()
    }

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
