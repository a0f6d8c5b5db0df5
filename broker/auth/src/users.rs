//! The users that tenants manage at run time: their names, their roles and their passwords.
//!
//! A tenant's administrators choose the names, so a name must never be a role by itself: it could be that of a super
//! user. The role is `user:TENANT/NAME`, and the bare name counts only inside the tenant.

use crate::access_keys::{AccessKey, WRONG_SIGNATURE};
use crate::hashing::{self, Hashing};
use crate::secrecy::WRONG_PASSWORD;
use crate::{AuthError, Authenticator, Credentials, Identity, check_role_name, scram};
use geminga_api::roles::user_of_role;
use geminga_api::users::ScramMechanism;
use geminga_broker_catalog::{LoginRecords, Namespaces, user_role};
use geminga_common::names::{NamespaceName, TenantName};

const NAME_BYTES_MAX: usize = 128;

/// Whether a role is that of a user who no longer exists.
#[must_use]
pub fn is_deleted_user(catalog: &Namespaces, role: &str) -> bool {
    let user = user_of_role(role).and_then(|(tenant, name)| Some((TenantName::parse(tenant).ok()?, name)));
    user.is_some_and(|(tenant, name)| catalog.logins().user(&tenant, name).is_none())
}

/// Checks that every protocol can carry a user's name.
pub fn check_user_name(name: &str) -> Result<(), &'static str> {
    if name.len() > NAME_BYTES_MAX
        || name.contains(['/', ':'])
        || name == "*"
        || check_role_name(name).is_err()
    {
        return Err(
            "a user name must have 1 to 128 bytes, without '/', ':', control characters or surrounding \
                    white space, and must not be '*'",
        );
    }
    Ok(())
}

fn identity(tenant: &TenantName, name: &str) -> Identity {
    Identity { role: user_role(tenant, name).into(), expires_ms: None }
}

/// Checks the signature of a request. `login` names an access key: `ID`, `TENANT/ID` or `TENANT/NAMESPACE/ID`.
pub fn signed_credentials<'a>(
    records: LoginRecords<'_>,
    default: &TenantName,
    login: &str,
    content: impl IntoIterator<Item = &'a [u8]>,
    signature: &[u8],
) -> Credentials {
    locate(login, Some(default))
        .and_then(|(tenant, id)| AccessKey::find(records, tenant, id))
        .filter(|key| key.has_signed(content, signature))
        .map_or(Credentials::Malformed(WRONG_SIGNATURE), |key| Credentials::Signed(Box::new(key)))
}

/// Resolves `NAME`, `TENANT/NAME` or `TENANT/NAMESPACE/NAME`.
fn locate<'a>(login: &'a str, default: Option<&TenantName>) -> Option<(TenantName, &'a str)> {
    match login.split_once('/') {
        Some((tenant, rest)) => {
            Some((TenantName::parse(tenant).ok()?, rest.split_once('/').map_or(rest, |(_, name)| name)))
        }
        None => Some((
            default.cloned().unwrap_or_else(|| NamespaceName::public_default().tenant().clone()),
            login,
        )),
    }
}

/// Verifies the credentials of users.
pub(crate) struct Users(pub(crate) Hashing);

impl Users {
    pub(crate) fn proof(records: LoginRecords<'_>, proof: &scram::Proof) -> Result<Identity, AuthError> {
        let is_current = proof.is_current(records);
        is_current.then(|| identity(&proof.tenant, &proof.user)).ok_or(AuthError::Refused(WRONG_PASSWORD))
    }

    pub(crate) fn signer(records: LoginRecords<'_>, key: &AccessKey) -> Result<Identity, AuthError> {
        let is_current = key.is_current(records);
        is_current.then(|| identity(&key.tenant, &key.user)).ok_or(AuthError::Refused(WRONG_SIGNATURE))
    }

    /// Verifies `user:password` against the password file in `configured`, and then against the tenant's users.
    pub(crate) async fn password(
        &self,
        records: LoginRecords<'_>,
        configured: &dyn Authenticator,
        default: Option<&TenantName>,
        credentials: &[u8],
    ) -> Result<Identity, AuthError> {
        let plain = Credentials::Password(credentials.to_vec());
        if !records.has_users() {
            return configured.authenticate(&plain).await;
        }
        let (login, password) = hashing::split(credentials)?;
        let located = locate(login, default).filter(|(tenant, _)| records.has_tenant(tenant));
        let found = located
            .as_ref()
            .and_then(|(tenant, name)| Some((identity(tenant, name), records.user(tenant, name)?)));
        let verified = found.as_ref().map(|(_, user)| &user.verified);
        let is_verified = || self.0.is_verified(password, verified);
        if !is_verified() {
            if configured.has_verified(credentials) {
                return configured.authenticate(&plain).await;
            }
            let turn = self.0.turn(located.as_ref().map(|(tenant, _)| tenant)).await?;
            // Another connection of this user may have been verified during the wait.
            if !is_verified() {
                match configured.authenticate(&plain).await {
                    Err(AuthError::Refused(_)) => {}
                    result => return result,
                }
            }
            let stored = found.as_ref().map_or_else(
                || {
                    [ScramMechanism::Sha256, ScramMechanism::Sha512]
                        .map(|it| (it, scram::of_unknown_user(it, login)))
                        .into()
                },
                |(_, user)| user.credentials.clone(),
            );
            let matches =
                move |password: &[u8]| stored.iter().any(|(kind, it)| scram::matches(*kind, it, password));
            self.0.verify(&turn, password, verified, matches).await?;
        }
        found.map(|(identity, _)| identity).ok_or(AuthError::Refused(WRONG_PASSWORD))
    }
}
