//! Authenticates a client and opens its session.

use super::Session;
use crate::core::Core;
use futures::future::BoxFuture;
use geminga_broker_auth::{AuthError, Credentials, Principal};
use std::sync::Arc;

/// A client's request to be authenticated.
#[derive(Clone)]
pub struct LoginRequest {
    /// What the client presented.
    pub credentials: Credentials,
    /// The role for which a proxy claims to act.
    pub original_principal: Option<String>,
    /// The client's address, for the audit log.
    pub client: Arc<str>,
}

/// An authenticated client.
pub struct Login {
    /// The client's session.
    pub session: Session,
    /// When the credentials expire, in milliseconds since the Unix epoch. A protocol with long-lived
    /// connections must then ask for new credentials or disconnect.
    pub expires_ms: Option<u64>,
}

impl LoginRequest {
    /// Verifies the credentials. If authentication is off, any request succeeds.
    pub fn authenticate<'a>(&'a self, core: &'a Arc<Core>) -> BoxFuture<'a, Result<Login, AuthError>> {
        Box::pin(async move {
            let (principal, expires_ms) = match &core.gate {
                Some(gate) => {
                    gate.authenticate(&self.credentials, self.original_principal.as_deref(), &self.client)
                        .await?
                }
                None => (Principal::Unauthenticated, None),
            };
            Ok(Login { session: Session::new(core.clone(), principal, self.client.clone()), expires_ms })
        })
    }
}
