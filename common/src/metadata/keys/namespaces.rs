//! The keys of tenants, namespaces and bundles.

use super::Keys;
use crate::names::{Bundle, NamespaceName, TenantName, percent_decode, percent_encode};

impl Keys {
    /// The leased key that names the broker that owns a bundle.
    #[must_use]
    pub fn owner(&self, bundle: &Bundle) -> String {
        self.at(format_args!("owner/{bundle}"))
    }

    /// The key prefix of the owner records of a namespace's bundles.
    #[must_use]
    pub fn owners_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("owner/{namespace}/"))
    }

    /// The key prefix of the owner records of all bundles.
    #[must_use]
    pub fn all_owners_prefix(&self) -> String {
        self.at(format_args!("owner/"))
    }

    /// Parses the bundle from an [`Self::owner`] key.
    #[must_use]
    pub fn bundle_of_owner_key(&self, key: &str) -> Option<Bundle> {
        Bundle::parse(key.strip_prefix(&*self.root)?.strip_prefix("owner/")?).ok()
    }

    /// The key of a bundle's epoch counter.
    #[must_use]
    pub fn bundle(&self, bundle: &Bundle) -> String {
        self.at(format_args!("bd/{bundle}"))
    }

    /// The key prefix of the epoch counters of all bundles that ever had an owner.
    #[must_use]
    pub fn all_bundles_prefix(&self) -> String {
        self.at(format_args!("bd/"))
    }

    /// Parses the bundle from a [`Self::bundle`] key.
    #[must_use]
    pub fn bundle_of_key(&self, key: &str) -> Option<Bundle> {
        Bundle::parse(key.strip_prefix(&*self.root)?.strip_prefix("bd/")?).ok()
    }

    /// The key prefix of the epoch counters of a namespace's bundles.
    #[must_use]
    pub fn bundles_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("bd/{namespace}/"))
    }

    /// The key of a tenant's record.
    #[must_use]
    pub fn tenant(&self, tenant: &TenantName) -> String {
        self.at(format_args!("tn/{tenant}"))
    }

    /// The key prefix of all tenants' records.
    #[must_use]
    pub fn tenants_prefix(&self) -> String {
        self.at(format_args!("tn/"))
    }

    /// Parses the tenant name from a [`Self::tenant`] key.
    #[must_use]
    pub fn tenant_of_key(&self, key: &str) -> Option<TenantName> {
        let [tenant] = self.segments("tn", key)?;
        TenantName::parse(tenant).ok()
    }

    /// The key of a tenant's quota.
    #[must_use]
    pub fn tenant_quota(&self, tenant: &TenantName) -> String {
        self.at(format_args!("quota/{tenant}"))
    }

    /// The key prefixes of the records that count against a tenant's quota for metadata.
    #[must_use]
    pub fn metadata_prefixes(&self, tenant: &TenantName) -> [String; 7] {
        ["ns", "pt", "tp", "acl", "usr", "sch", "reg"].map(|kind| self.at(format_args!("{kind}/{tenant}/")))
    }

    /// The key prefix of all tenants' quotas.
    #[must_use]
    pub fn tenant_quotas_prefix(&self) -> String {
        self.at(format_args!("quota/"))
    }

    /// The key of a resource group.
    #[must_use]
    pub fn resource_group(&self, name: &str) -> String {
        self.at(format_args!("rg/{}", percent_encode(name)))
    }

    /// The key prefix of all resource groups.
    #[must_use]
    pub fn resource_groups_prefix(&self) -> String {
        self.at(format_args!("rg/"))
    }

    /// Parses the name from a [`Self::resource_group`] key.
    #[must_use]
    pub fn resource_group_of_key(&self, key: &str) -> Option<String> {
        let [name] = self.segments("rg", key)?;
        percent_decode(name)
    }

    /// The leased key of a broker's report of a tenant's usage. `broker` is its `host:port`.
    #[must_use]
    pub fn usage(&self, broker: &str, tenant: &TenantName) -> String {
        self.at(format_args!("usage/{}/{tenant}", percent_encode(broker)))
    }

    /// The key prefix of all brokers' usage reports.
    #[must_use]
    pub fn usage_prefix(&self) -> String {
        self.at(format_args!("usage/"))
    }

    /// Parses the broker and the tenant from a [`Self::usage`] key.
    #[must_use]
    pub fn usage_of_key(&self, key: &str) -> Option<(String, TenantName)> {
        let [broker, tenant] = self.segments("usage", key)?;
        Some((percent_decode(broker)?, TenantName::parse(tenant).ok()?))
    }

    /// The key of a namespace's record.
    #[must_use]
    pub fn namespace(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("ns/{namespace}"))
    }

    /// The key prefix of the records of a tenant's namespaces.
    #[must_use]
    pub fn namespaces_prefix(&self, tenant: &TenantName) -> String {
        self.at(format_args!("ns/{tenant}/"))
    }

    /// The key prefix of the namespace records of all tenants.
    #[must_use]
    pub fn all_namespaces_prefix(&self) -> String {
        self.at(format_args!("ns/"))
    }

    /// Parses the namespace name from a [`Self::namespace`] key.
    #[must_use]
    pub fn namespace_of_key(&self, key: &str) -> Option<NamespaceName> {
        let [tenant, local] = self.segments("ns", key)?;
        NamespaceName::new(TenantName::parse(tenant).ok()?, local).ok()
    }

    /// The key of the record that lists the ledgers of a bundle's cursor log.
    #[must_use]
    pub fn cursor_log(&self, bundle: &Bundle) -> String {
        self.at(format_args!("cl/{bundle}"))
    }

    /// The key prefix of the cursor log records of a namespace's bundles.
    #[must_use]
    pub fn cursor_logs_prefix(&self, namespace: &NamespaceName) -> String {
        self.at(format_args!("cl/{namespace}/"))
    }

    /// Parses the bundle from a [`Self::cursor_log`] key.
    #[must_use]
    pub fn bundle_of_cursor_log_key(&self, key: &str) -> Option<Bundle> {
        Bundle::parse(key.strip_prefix(&*self.root)?.strip_prefix("cl/")?).ok()
    }

    /// The key prefix of the cursor log records of all bundles.
    #[must_use]
    pub fn all_cursor_logs_prefix(&self) -> String {
        self.at(format_args!("cl/"))
    }
}
