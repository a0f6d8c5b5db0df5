//! The login of a long-lived connection, which ends when its credentials expire or are no longer accepted.

use super::{Login, LoginRequest, Session};
use crate::auth::{AuthError, Credentials};
use crate::core::Core;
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

/// An authenticated client whose credentials are verified again when keys or passwords change.
pub struct WatchedLogin {
    login: Login,
    request: LoginRequest,
    /// `None` if authentication is off.
    changes: Option<watch::Receiver<u64>>,
    /// The value of `changes` before the credentials were verified.
    keys_version: u64,
}

impl WatchedLogin {
    /// Authenticates the client at `address`. If authentication is off, any credentials succeed.
    pub async fn new(core: &Arc<Core>, credentials: Credentials, address: &str) -> Result<Self, AuthError> {
        let mut changes = core.access_changes();
        let keys_version = changes.as_mut().map_or(0, |changes| *changes.borrow_and_update());
        let request = LoginRequest { credentials, original_principal: None, client: address.into() };
        Ok(Self { login: request.authenticate(core).await?, request, changes, keys_version })
    }

    /// The client's session.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.login.session
    }

    fn time_left(&self) -> Duration {
        let now_ms = self.session().core.clock().wall_ms();
        Duration::from_millis(self.login.expires_ms.unwrap_or(u64::MAX).saturating_sub(now_ms))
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

    /// Fails if the credentials have expired or are no longer accepted. It verifies them only after a change.
    pub async fn check(&mut self) -> Result<(), LoginEnded> {
        let Some(version) = self.changes.as_ref().map(|changes| *changes.borrow()) else { return Ok(()) };
        if self.keys_version != version {
            Box::pin(self.request.authenticate(&self.login.session.core)).await?;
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

    /// Replaces the credentials with others of the same role.
    pub async fn renew(&mut self, credentials: Credentials) -> Result<(), AuthError> {
        let request = LoginRequest { credentials, ..self.request.clone() };
        let login = request.authenticate(&self.login.session.core).await?;
        if login.session.principal() != self.session().principal() {
            return Err(AuthError::Refused("the new secret belongs to another role"));
        }
        (self.request, self.login.expires_ms) = (request, login.expires_ms);
        Ok(())
    }
}
