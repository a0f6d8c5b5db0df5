//! Authenticates a client, and ends its connection when its credentials no longer hold.

use crate::packet::UserInfo;
use crate::reason::Reason;
use geminga_broker_core::auth::Credentials;
use geminga_broker_core::session::LoginRequest;
use geminga_broker_core::{Core, Session};
use geminga_common::names::NamespaceName;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest sleep before the expiry time is compared with the wall clock again, which may have been set.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Login {
    pub(crate) identity: Session,
    /// The namespace that the user name selects.
    pub(crate) namespace: Option<NamespaceName>,
    request: LoginRequest,
    expires_ms: Option<u64>,
    /// `None` if authentication is off.
    changes: Option<watch::Receiver<u64>>,
    /// The value of `changes` before the credentials were verified.
    keys_version: u64,
}

impl Login {
    /// The user name is `tenant/namespace` with a token, `tenant/namespace/user` with a password, or any other name
    /// with either. Without a password, the certificate authenticates the client.
    pub(crate) async fn new(
        core: &Arc<Core>,
        info: UserInfo,
        certificate: Option<PeerCertificate>,
        address: &str,
    ) -> Result<Self, Reason> {
        let name = info.name.as_deref().unwrap_or_default();
        let (namespace, user) = match name.match_indices('/').nth(1) {
            Some((at, _)) => (Some(&name[..at]), &name[at + 1..]),
            None if name.contains('/') => (Some(name), ""),
            None => (None, name),
        };
        let namespace =
            namespace.map(NamespaceName::parse).transpose().map_err(|_| Reason::BadCredentials)?;
        let credentials = match info.password.filter(|password| !password.is_empty()) {
            Some(password) => credentials(user, &password),
            None => certificate.map_or(Credentials::None, Credentials::Certificate),
        };
        let changes = core.access_changes();
        let keys_version = changes.as_ref().map_or(0, |changes| *changes.borrow());
        let request = LoginRequest { credentials, original_principal: None, client: address.into() };
        let login = request.authenticate(core).await?;
        Ok(Self {
            identity: login.session,
            namespace,
            request,
            expires_ms: login.expires_ms,
            changes,
            keys_version,
        })
    }

    /// Completes when the credentials expire or are no longer accepted.
    pub(crate) async fn lost(&mut self, core: &Arc<Core>) -> Reason {
        let Some(changes) = &mut self.changes else { return std::future::pending().await };
        loop {
            let version = *changes.borrow_and_update();
            if std::mem::replace(&mut self.keys_version, version) != version
                && let Err(error) = Box::pin(self.request.authenticate(core)).await
            {
                return error.into();
            }
            let left_ms = self.expires_ms.unwrap_or(u64::MAX).saturating_sub(core.clock().wall_ms());
            if left_ms == 0 {
                return Reason::NotAuthorized;
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(left_ms).min(EXPIRY_CHECK_MAX)) => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }
}

fn credentials(user: &str, password: &[u8]) -> Credentials {
    let token = password.strip_prefix(b"token:").unwrap_or(password);
    let is_jwt = token.starts_with(b"ey") && token.split(|byte| *byte == b'.').count() == 3;
    if is_jwt || user.is_empty() {
        Credentials::Token(token.into())
    } else {
        Credentials::Password([user.as_bytes(), b":", password].concat())
    }
}
