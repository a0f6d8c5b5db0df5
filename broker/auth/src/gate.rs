//! Combines the authenticator, the authorizer and the audit log of a broker that has authentication on.

use crate::audit::{Audit, RefusalCounts};
use crate::authenticator::{AuthError, Authenticator, Credentials, Identity};
use crate::authorizer::{Authorizer, Roles};
use crate::hashing::Hashing;
use crate::permission::{Permission, Resource};
use crate::principal::{Principal, check_role_name};
use crate::token;
use crate::users::Users;
use geminga_api::acls::{Acl, ResourceType};
use geminga_broker_catalog::Namespaces;
use geminga_common::clock::Clock;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::tenant_pool::TenantPool;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often changes of grants and keys are passed on to open connections.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A broker's authentication methods and configured roles.
#[derive(Clone)]
pub struct Security {
    /// Verifies the credentials of clients.
    pub authenticator: Arc<dyn Authenticator>,
    /// The roles with special rights.
    pub roles: Roles,
}

/// A principal lacks a permission. The text names both.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Forbidden(pub String);

/// Decides who a client is and what it may do, and logs refusals.
pub struct Gate {
    authenticator: Arc<dyn Authenticator>,
    users: Users,
    authorizer: Authorizer,
    audit: Audit,
    clock: Arc<dyn Clock>,
    changes: watch::Receiver<u64>,
}

impl Gate {
    /// Starts to follow changes of grants and keys.
    pub fn start(
        security: Security,
        namespaces: Namespaces,
        clock: Arc<dyn Clock>,
        pool: TenantPool,
        tasks: &TaskGroup,
    ) -> Self {
        let Security { authenticator, roles } = security;
        let methods = authenticator.clone();
        let records = namespaces.clone();
        let version = move || methods.version() + records.logins().version();
        let (sender, changes) = watch::channel(version());
        let follow = follow_changes(version, namespaces.changes(), sender);
        let stop = tasks.token();
        tasks.spawn("access changes", OnFailure::StopProcess, async move {
            stop.run_until_cancelled(follow).await;
        });
        Self {
            authenticator,
            users: Users(Hashing::new(pool)),
            authorizer: Authorizer { roles, namespaces },
            audit: Audit::default(),
            clock,
            changes,
        }
    }

    /// Returns the principal and the expiry time of its credentials. `original` is the role for which a proxy
    /// claims to act.
    pub async fn authenticate(
        &self,
        credentials: &Credentials,
        original: Option<&str>,
        client: &str,
    ) -> Result<(Principal, Option<u64>), AuthError> {
        let identity = self.identify(credentials).await;
        let result = identity.and_then(|identity| {
            let principal = self.principal(identity.role, original).map_err(AuthError::Refused)?;
            Ok((principal, identity.expires_ms))
        });
        result.inspect_err(|error| self.audit.authentication_failed(self.clock.mono(), client, *error))
    }

    async fn identify(&self, credentials: &Credentials) -> Result<Identity, AuthError> {
        let records = self.authorizer.namespaces.logins();
        let configured = &*self.authenticator;
        let (tenant, password) = match credentials {
            Credentials::Password(text) => (None, &text[..]),
            Credentials::TenantPassword(tenant, text) => (Some(tenant), &text[..]),
            Credentials::Scram(proof) => return Users::proof(records, proof),
            Credentials::Signed(key) => return Users::signer(records, key),
            Credentials::Token(text) if records.is_revoked(|| token::id(text)) => {
                return Err(AuthError::Refused("the token has been revoked"));
            }
            other => return configured.authenticate(other).await,
        };
        Box::pin(self.users.password(records, configured, tenant, password)).await
    }

    fn principal(&self, role: Arc<str>, original: Option<&str>) -> Result<Principal, &'static str> {
        check_role_name(&role)?;
        let proxies = &self.authorizer.roles.proxies;
        match (proxies.contains(&*role), original) {
            (false, None) => Ok(Principal::Role(role)),
            (false, Some(_)) => Err("only a proxy role may name an original principal"),
            (true, None) => Err("a proxy role must name an original principal"),
            (true, Some(original)) if proxies.contains(original) => {
                Err("the original principal must not be a proxy role")
            }
            (true, Some(original)) => check_role_name(original)
                .map(|()| Principal::Proxied { proxy: role, original: original.into() }),
        }
    }

    /// Whether the principal has the permission. Nothing is logged.
    pub fn allows(&self, principal: &Principal, permission: Permission, resource: &Resource) -> bool {
        self.authorizer.allows(principal, permission, resource)
    }

    /// The ACLs of one protocol's names that are about the principal. They replace its grants in that protocol. `None` if
    /// there are none, or if it is an administrator.
    pub fn rules(
        &self,
        principal: &Principal,
        namespace: &NamespaceName,
        kind: ResourceType,
    ) -> Option<Vec<Acl>> {
        self.authorizer.rules(principal, namespace, kind)
    }

    /// Fails, and writes to the audit log, unless the principal has the permission.
    pub fn check(
        &self,
        principal: &Principal,
        client: &str,
        permission: Permission,
        resource: &Resource,
    ) -> Result<(), Forbidden> {
        if self.allows(principal, permission, resource) {
            return Ok(());
        }
        self.audit.denied(self.clock.mono(), client, principal, permission, resource);
        Err(Forbidden(format!(
            "{}: {principal} is not authorized: it lacks the permission {permission} on {resource}",
            Code::AUTHORIZATION
        )))
    }

    /// A receiver that is notified when grants may have changed. Its value rises when credentials
    /// must be verified again.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// The numbers of refused logins and operations.
    pub fn refusals(&self) -> RefusalCounts {
        self.audit.counts()
    }
}

/// Wakes the connections when the metadata changes, but at most once per interval.
async fn follow_changes(
    version: impl Fn() -> u64,
    mut records: watch::Receiver<u64>,
    sender: watch::Sender<u64>,
) {
    loop {
        let has_changed = tokio::select! {
            Ok(()) = records.changed() => true,
            () = tokio::time::sleep(RECHECK_INTERVAL) => false,
        };
        let version = version();
        if has_changed || version != *sender.borrow() {
            sender.send_replace(version);
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn a_change_is_passed_on_at_once_and_the_next_after_an_interval() {
        let (records, changed) = watch::channel(0);
        let (sender, mut connection) = watch::channel(0);
        let check = async {
            sleep(RECHECK_INTERVAL / 5).await;
            for delay in [Duration::ZERO, RECHECK_INTERVAL] {
                let start = Instant::now();
                records.send_modify(|version| *version += 1);
                connection.changed().await.unwrap();
                assert_eq!(start.elapsed(), delay);
            }
        };
        tokio::select! {
            () = follow_changes(|| 0, changed, sender) => unreachable!(),
            () = check => {}
        }
    }
}
