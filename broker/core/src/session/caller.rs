//! The identity that accompanies a request from one broker to another.

use super::{LoginRequest, Session};
use crate::core::Core;
use geminga_broker_auth::{AuthError, Credentials, Principal};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A client that another broker has authenticated. It is believed without proof, so accept it only from the
/// link between brokers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Caller {
    /// `None` if the other broker has authentication off.
    role: Option<String>,
    proxy: Option<String>,
    client: String,
}

impl Caller {
    /// The principal and the client address of a session.
    #[must_use]
    pub fn of(session: &Session) -> Self {
        let (role, proxy) = match &session.principal {
            Principal::Unauthenticated => (None, None),
            Principal::Role(role) => (Some(role.to_string()), None),
            Principal::Proxied { proxy, original } => (Some(original.to_string()), Some(proxy.to_string())),
        };
        Self { role, proxy, client: session.client.to_string() }
    }

    /// Opens the caller's session on this broker. A caller without a role is a client without credentials.
    pub async fn session(self, core: &Arc<Core>) -> Result<Session, AuthError> {
        let client = self.client.into();
        let principal = match (self.role, self.proxy) {
            (Some(role), None) => Principal::Role(role.into()),
            (Some(role), Some(proxy)) => Principal::Proxied { proxy: proxy.into(), original: role.into() },
            (None, _) => {
                let login = LoginRequest { credentials: Credentials::None, original_principal: None, client };
                return Ok(login.authenticate(core).await?.session);
            }
        };
        Ok(Session::new(core.clone(), principal, client))
    }
}
