//! The names under which grants and ACLs can refer to a role.

use geminga_api::acls::{Acl, WILDCARD};
use geminga_api::roles::user_of_role;
use geminga_common::names::TenantName;
use std::collections::BTreeSet;

/// A role, as seen from one tenant.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    role: &'a str,
    /// Its name, if it is one of this tenant's users.
    user: Option<&'a str>,
    is_of_other_tenant: bool,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(role: &'a str, tenant: Option<&TenantName>) -> Self {
        let any_user = user_of_role(role);
        let own = any_user.filter(|(owner, _)| tenant.is_some_and(|tenant| tenant.as_str() == *owner));
        Self {
            role,
            user: own.map(|(_, name)| name),
            is_of_other_tenant: any_user.is_some() && own.is_none(),
        }
    }

    pub(crate) fn names(self) -> impl Iterator<Item = &'a str> {
        std::iter::once(self.role).chain(self.user)
    }

    pub(crate) fn is_in(self, roles: &BTreeSet<String>) -> bool {
        self.names().any(|name| roles.contains(name))
    }

    /// Whether an ACL is about this role. The wildcard allows nothing to the users of other tenants.
    pub(crate) fn is_named_by(self, acl: &Acl) -> bool {
        if acl.role == WILDCARD {
            acl.deny || !self.is_of_other_tenant
        } else if let Some(tenant) = acl.tenant_of_users() {
            user_of_role(self.role).is_some_and(|(own, _)| own == tenant)
        } else {
            self.names().any(|it| it == acl.role)
        }
    }
}
