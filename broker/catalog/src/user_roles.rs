//! The roles of the tenants' users, which have the form `user:TENANT/NAME`.

use geminga_api::roles::USER_PREFIX;
use geminga_common::names::TenantName;

/// The role of a tenant's user.
#[must_use]
pub fn user_role(tenant: &TenantName, name: &str) -> String {
    format!("{USER_PREFIX}{tenant}/{name}")
}
