//! The login of a long-lived connection, which ends when its credentials expire or are no longer accepted.

use super::{LoginRequest, Session};
use crate::core::Core;
use geminga_broker_auth::{AuthError, Credentials};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest sleep before the expiry time is compared with the wall clock again, which may have been set.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

/// Why a login has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoginEnded {
    /// The credentials have expired.
    #[error("the credentials have expired")]
    Expired,
    /// The keys or passwords have changed, and the credentials failed the new verification.
    #[error(transparent)]
    Rejected(#[from] AuthError),
}

impl From<LoginEnded> for AuthError {
    fn from(reason: LoginEnded) -> Self {
        match reason {
            LoginEnded::Expired => Self::Refused("the credentials have expired"),
            LoginEnded::Rejected(error) => error,
        }
    }
}

/// An authenticated client whose credentials are verified again when keys or passwords change.
#[derive(Clone)]
pub struct WatchedLogin {
    session: Session,
    expires_ms: Option<u64>,
    request: LoginRequest,
    /// `None` if authentication is off.
    changes: Option<watch::Receiver<u64>>,
    /// The value of `changes` before the credentials were verified.
    keys_version: u64,
}

impl WatchedLogin {
    /// Authenticates the client at `address`. If authentication is off, any credentials succeed.
    pub async fn new(core: &Arc<Core>, credentials: Credentials, address: &str) -> Result<Self, AuthError> {
        let request = LoginRequest { credentials, original_principal: None, client: address.into() };
        Self::from_request(core, request).await
    }

    /// Like [`Self::new`], for a request that may come through a proxy.
    pub async fn from_request(core: &Arc<Core>, request: LoginRequest) -> Result<Self, AuthError> {
        let mut changes = core.access_changes();
        let keys_version = changes.as_mut().map_or(0, |changes| *changes.borrow_and_update());
        let login = request.authenticate(core).await?;
        Ok(Self { session: login.session, expires_ms: login.expires_ms, request, changes, keys_version })
    }

    /// The client's session.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// When the credentials expire, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    fn time_left(&self) -> Duration {
        let now_ms = self.session().core.clock().wall_ms();
        Duration::from_millis(self.expires_ms.unwrap_or(u64::MAX).saturating_sub(now_ms))
    }

    /// Completes when [`Self::check`] and the permission checks must be repeated. Cancel-safe.
    pub async fn changed(&mut self) {
        let left = self.time_left().min(EXPIRY_CHECK_MAX);
        let Some(changes) = &mut self.changes else { return std::future::pending().await };
        if !left.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(left) => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    /// Like [`Self::changed`], but returns at once whether the checks are due.
    pub fn take_change(&mut self) -> bool {
        let Some(changes) = &mut self.changes else { return false };
        let has_changed = changes.has_changed().unwrap_or(false);
        if has_changed {
            changes.mark_unchanged();
        }
        has_changed || (self.expires_ms.is_some() && self.time_left().is_zero())
    }

    /// Fails if the credentials have expired or are no longer accepted. It verifies them only after a change.
    pub async fn check(&mut self) -> Result<(), LoginEnded> {
        let Some(version) = self.changes.as_ref().map(|changes| *changes.borrow()) else { return Ok(()) };
        if self.keys_version != version {
            self.request.authenticate(&self.session.core).await?;
            self.keys_version = version;
        }
        if self.time_left().is_zero() { Err(LoginEnded::Expired) } else { Ok(()) }
    }

    /// Completes when [`Self::check`] fails. Cancel-safe.
    pub async fn ended(&mut self) -> LoginEnded {
        loop {
            if let Err(reason) = self.check().await {
                return reason;
            }
            self.changed().await;
        }
    }

    /// Replaces the credentials with others of the same role. Another role is refused with the reason
    /// `other_role`.
    pub async fn renew(
        &mut self,
        credentials: Credentials,
        other_role: &'static str,
    ) -> Result<(), AuthError> {
        let version = self.changes.as_ref().map_or(0, |changes| *changes.borrow());
        let request = LoginRequest { credentials, ..self.request.clone() };
        let login = request.authenticate(&self.session.core).await?;
        if login.session.principal() != self.session().principal() {
            return Err(AuthError::Refused(other_role));
        }
        self.request = request;
        self.expires_ms = login.expires_ms;
        self.keys_version = version;
        Ok(())
    }
}
