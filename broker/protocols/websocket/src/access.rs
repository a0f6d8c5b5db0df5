//! Ends a connection whose credentials or grants no longer hold.

use geminga_broker_core::Core;
use geminga_broker_core::auth::{AuthError, Permission, Resource};
use geminga_broker_core::session::{Login, LoginRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest sleep before the expiry time is compared with the wall clock again, which may have been set.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

/// Watches the access of one authenticated connection.
pub(super) struct AccessMonitor {
    core: Arc<Core>,
    request: LoginRequest,
    login: Login,
    changes: watch::Receiver<u64>,
    /// The value of `changes` at which the credentials were last verified.
    keys_version: u64,
    needs: Vec<(Permission, Resource)>,
}

impl AccessMonitor {
    /// Returns `None` if authentication is off.
    pub(super) async fn start(
        core: &Arc<Core>,
        request: LoginRequest,
        needs: Vec<(Permission, Resource)>,
    ) -> Result<Option<Self>, AuthError> {
        let Some(changes) = core.access_changes() else { return Ok(None) };
        let keys_version = *changes.borrow();
        let login = request.authenticate(core).await?;
        Ok(Some(Self { core: core.clone(), request, login, changes, keys_version, needs }))
    }

    /// Checks the permissions that the connection needs, and returns the refusal if one is missing.
    pub(super) fn check(&self) -> Result<(), String> {
        let check = |(permission, resource): &_| self.login.session.admin(*permission, resource).map(drop);
        self.needs.iter().try_for_each(check).map_err(|refusal| refusal.to_string())
    }

    /// Waits until the connection has lost its access, and returns the reason.
    pub(super) async fn lost(mut self) -> String {
        loop {
            let now_ms = self.core.clock().wall_ms();
            let left = self.login.expires_ms.map(|at| Duration::from_millis(at.saturating_sub(now_ms)));
            if left.is_some_and(|left| left.is_zero()) {
                return "the credentials have expired".to_owned();
            }
            tokio::select! {
                () = tokio::time::sleep(left.unwrap_or(Duration::MAX).min(EXPIRY_CHECK_MAX)) => continue,
                Ok(()) = self.changes.changed() => {}
            }
            if let Err(refusal) = self.check() {
                return refusal;
            }
            let version = *self.changes.borrow();
            if std::mem::replace(&mut self.keys_version, version) != version
                && let Err(error) = self.request.authenticate(&self.core).await
            {
                return error.to_string();
            }
        }
    }
}
