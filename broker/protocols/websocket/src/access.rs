//! Ends a connection whose credentials or grants no longer hold.

use geminga_broker_auth::{AuthError, Permission, Resource};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::session::{LoginRequest, WatchedLogin};
use std::sync::Arc;

/// Watches the access of one authenticated connection.
pub(super) struct AccessMonitor {
    login: WatchedLogin,
    needs: Vec<(Permission, Resource)>,
}

impl AccessMonitor {
    /// Returns `None` if authentication is off.
    pub(super) async fn start(
        core: &Arc<Core>,
        request: LoginRequest,
        needs: Vec<(Permission, Resource)>,
    ) -> Result<Option<Self>, AuthError> {
        if core.access_changes().is_none() {
            return Ok(None);
        }
        Ok(Some(Self { login: WatchedLogin::from_request(core, request).await?, needs }))
    }

    /// Checks the permissions that the connection needs, and returns the refusal if one is missing.
    pub(super) fn check(&self) -> Result<(), String> {
        let check = |(permission, resource): &_| self.login.session().admin(*permission, resource).map(drop);
        self.needs.iter().try_for_each(check).map_err(|refusal| refusal.to_string())
    }

    /// Waits until the connection has lost its access, and returns the reason.
    pub(super) async fn lost(mut self) -> String {
        loop {
            self.login.changed().await;
            if let Err(refusal) = self.check() {
                return refusal;
            }
            if let Err(reason) = self.login.check().await {
                return reason.to_string();
            }
        }
    }
}
