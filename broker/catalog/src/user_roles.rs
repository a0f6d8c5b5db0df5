//! The roles of the tenants' users, which have the form `user:TENANT/NAME`.

use geminga_common::names::TenantName;

const PREFIX: &str = "user:";

/// The role of a tenant's user.
#[must_use]
pub fn user_role(tenant: &TenantName, name: &str) -> String {
    format!("{PREFIX}{tenant}/{name}")
}

/// The tenant and the name in a user's role.
#[must_use]
pub fn user_of_role(role: &str) -> Option<(&str, &str)> {
    role.strip_prefix(PREFIX)?.split_once('/')
}
