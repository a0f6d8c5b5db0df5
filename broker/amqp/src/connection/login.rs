//! Authenticates a client with SASL, and notices when its credentials or permissions may have changed.

use crate::error::{Exception, ReplyCode};
use crate::wire::Table;
use geminga_broker_core::auth::Credentials;
use geminga_broker_core::session::LoginRequest;
use geminga_broker_core::{Core, Session};
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The longest sleep before the expiry time is compared with the wall clock again, which may have been set.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

/// Returns the user name and the password.
fn parse_response<'a>(mechanism: &str, response: &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    match mechanism {
        "PLAIN" => {
            let mut parts = response.splitn(3, |byte| *byte == 0).skip(1);
            Some((str::from_utf8(parts.next()?).ok()?, parts.next()?))
        }
        "AMQPLAIN" => Some((Table(response).text("LOGIN")?, Table(response).get("PASSWORD")?.bytes)),
        "EXTERNAL" => Some(("", &[])),
        _ => None,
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

pub(super) struct Login {
    pub(super) session: Session,
    pub(super) user: String,
    core: Arc<Core>,
    request: LoginRequest,
    expires_ms: Option<u64>,
    /// `None` if authentication is off.
    changes: Option<watch::Receiver<u64>>,
    /// The value of `changes` before the credentials were verified.
    keys_version: u64,
}

impl Login {
    /// Without a password, the certificate authenticates the client.
    pub(super) async fn new(
        core: &Arc<Core>,
        mechanism: &str,
        response: &[u8],
        certificate: Option<PeerCertificate>,
        address: &str,
    ) -> Result<Self, Exception> {
        let invalid = || ReplyCode::AccessRefused.with("unknown SASL mechanism or malformed response");
        let (user, password) = parse_response(mechanism, response).ok_or_else(invalid)?;
        let credentials = match password {
            [] => certificate.map_or(Credentials::None, Credentials::Certificate),
            _ => credentials(user, password),
        };
        let mut changes = core.access_changes();
        let keys_version = changes.as_mut().map_or(0, |changes| *changes.borrow_and_update());
        let request = LoginRequest { credentials, original_principal: None, client: address.into() };
        let login = request.authenticate(core).await?;
        let (session, expires_ms) = (login.session, login.expires_ms);
        Ok(Self {
            session,
            user: user.to_owned(),
            core: core.clone(),
            request,
            expires_ms,
            changes,
            keys_version,
        })
    }

    fn time_left(&self) -> Duration {
        Duration::from_millis(self.expires_ms.unwrap_or(u64::MAX).saturating_sub(self.core.clock().wall_ms()))
    }

    /// Completes when [`Self::check`] and the permission checks must be repeated. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let left = self.time_left().min(EXPIRY_CHECK_MAX);
        let Some(changes) = &mut self.changes else { return std::future::pending().await };
        if !left.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(left) => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    /// Fails if the credentials have expired or are no longer accepted.
    pub(super) async fn check(&mut self) -> Result<(), Exception> {
        let version = self.changes.as_ref().map_or(0, |changes| *changes.borrow());
        if std::mem::replace(&mut self.keys_version, version) != version {
            self.request.authenticate(&self.core).await?;
        }
        if self.time_left().is_zero() {
            return Err(ReplyCode::ConnectionForced.with("the credentials have expired"));
        }
        Ok(())
    }

    /// Replaces the token or password with another of the same role.
    pub(super) async fn update_secret(&mut self, secret: &[u8]) -> Result<(), Exception> {
        self.request.credentials = credentials(&self.user, secret);
        let login =
            self.request.authenticate(&self.core).await.map_err(|error| ReplyCode::NotAllowed.with(error))?;
        if login.session.principal() != self.session.principal() {
            return Err(ReplyCode::NotAllowed.with("the new secret belongs to another role"));
        }
        self.expires_ms = login.expires_ms;
        Ok(())
    }
}
