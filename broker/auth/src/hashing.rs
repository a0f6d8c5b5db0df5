//! Verifies passwords, whose hashes are slow by design, in the tenant pool. A keyed digest of each user's valid password is
//! kept, so that HTTP clients do not pay for every request.

use crate::AuthError::{self, Refused, Unavailable};
use crate::secrecy::{WRONG_PASSWORD, random};
use aws_lc_rs::hmac;
use geminga_common::names::TenantName;
use geminga_common::tenant_pool::{TenantPool, Turn};
use std::sync::OnceLock;
use std::time::Duration;

/// The longest `user:password`, in bytes.
const CREDENTIALS_MAX: usize = 1024;
/// How long a client waits for its turn to have a hash computed.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The digest of a user's password, once it has been verified.
pub(crate) type Verified = OnceLock<[u8; 32]>;

/// Splits `user:password`.
pub(crate) fn split(credentials: &[u8]) -> Result<(&str, &[u8]), AuthError> {
    let colon =
        credentials.iter().position(|byte| *byte == b':').filter(|_| credentials.len() <= CREDENTIALS_MAX);
    let colon = colon.ok_or(Refused("expected user:password, with at most 1024 bytes"))?;
    Ok((
        str::from_utf8(&credentials[..colon]).map_err(|_| Refused(WRONG_PASSWORD))?,
        &credentials[colon + 1..],
    ))
}

pub(crate) struct Hashing {
    digest_key: hmac::Key,
    pool: TenantPool,
}

impl Hashing {
    pub(crate) fn new(pool: TenantPool) -> Self {
        Self { digest_key: hmac::Key::new(hmac::HMAC_SHA256, &random::<32>()), pool }
    }

    /// Waits for the earlier logins of a tenant.
    pub(crate) async fn turn(&self, tenant: Option<&TenantName>) -> Result<Turn, AuthError> {
        let turn = tokio::time::timeout(QUEUE_TIMEOUT, self.pool.login_turn(tenant)).await;
        turn.map_err(|_| Unavailable("too many passwords are being checked"))
    }

    /// Whether this password has been verified before.
    pub(crate) fn is_verified(&self, password: &[u8], user: Option<&Verified>) -> bool {
        user.and_then(Verified::get)
            .is_some_and(|digest| hmac::verify(&self.digest_key, password, digest).is_ok())
    }

    /// Verifies a password with `matches`, which runs for an unknown user too, so that the refusal takes as long.
    pub(crate) async fn verify(
        &self,
        turn: &Turn,
        password: &[u8],
        user: Option<&Verified>,
        matches: impl FnOnce(&[u8]) -> bool + Send + 'static,
    ) -> Result<(), AuthError> {
        // Another connection of this user may have been verified during the wait for the turn.
        if self.is_verified(password, user) {
            return Ok(());
        }
        let copy = password.to_vec();
        let is_valid =
            turn.run(move || matches(&copy)).await.map_err(|_| Unavailable("the broker is stopping"))?;
        let digest =
            || hmac::sign(&self.digest_key, password).as_ref().try_into().expect("SHA-256 has 32 bytes");
        user.filter(|_| is_valid).ok_or(Refused(WRONG_PASSWORD))?.get_or_init(digest);
        Ok(())
    }
}
