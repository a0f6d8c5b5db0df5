//! `IDENTIFY` and `AUTH`: the settings and the identity of a connection.

use crate::context::Context;
use crate::error::{Code, ProtocolError};
use crate::secret::{NO_SECRET, credentials};
use crate::wire::{Command, Frames, Settings};
use geminga_broker_auth::{AuthError, Principal};
use geminga_broker_gateway::Session;
use geminga_broker_gateway::session::WatchedLogin;
use geminga_broker_rules::Client;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;
use tokio::time::Instant;

pub(super) struct Handshake<'a> {
    pub(super) settings: Settings,
    pub(super) certificate: Option<PeerCertificate>,
    cx: Context<'a>,
    offers_tls: bool,
    requires_tls: bool,
    has_identified: bool,
    login: Option<(WatchedLogin, Arc<dyn Client>)>,
    /// The time by which the client must have logged in, if authentication is on.
    deadline: Option<Instant>,
}

impl<'a> Handshake<'a> {
    pub(super) fn new(cx: Context<'a>, offers_tls: bool, requires_tls: bool) -> Self {
        Self {
            settings: Settings::default(),
            certificate: None,
            cx,
            offers_tls,
            requires_tls,
            has_identified: false,
            login: None,
            deadline: cx
                .requires_authentication()
                .then(|| Instant::now() + cx.core().config().handshake_timeout()),
        }
    }

    pub(super) fn check_tls(&self, command: &Command) -> Result<(), ProtocolError> {
        if self.requires_tls && !self.settings.tls && !matches!(command, Command::Identify(_)) {
            return Err(Code::INVALID.with("TLS is required; set tls_v1 in IDENTIFY"));
        }
        Ok(())
    }

    /// The caller must apply the new settings before it parses another command.
    pub(super) fn identify(&mut self, body: &[u8], out: &mut Frames) -> Result<(), ProtocolError> {
        if std::mem::replace(&mut self.has_identified, true) {
            return Err(Code::INVALID.with("IDENTIFY is allowed only once"));
        }
        self.settings = Settings::parse(body, self.offers_tls)?;
        out.response(&self.settings.response(self.cx.requires_authentication()));
        Ok(())
    }

    pub(super) async fn auth(&mut self, secret: &[u8], out: &mut Frames) -> Result<(), ProtocolError> {
        if !self.cx.requires_authentication() {
            return Err(Code::AUTH_DISABLED.with("authentication is off"));
        }
        if self.login.is_some() {
            return Err(Code::INVALID.with("the connection is already authenticated"));
        }
        let (session, _) = self.log_in(secret).await.map_err(|error| Code::AUTH_FAILED.with(error))?;
        let identity = if let Principal::Role(role) = session.principal() { &**role } else { "" };
        out.response(
            &serde_json::json!({"identity": identity, "identity_url": "", "permission_count": 1}).to_string(),
        );
        Ok(())
    }

    /// The identity for publishing and subscribing. A client that has not sent `AUTH` is tried without a secret.
    pub(super) async fn identity(&mut self) -> Result<(&Session, &Arc<dyn Client>), ProtocolError> {
        match self.login {
            Some((ref login, ref client)) => Ok((login.session(), client)),
            None => Box::pin(self.log_in(NO_SECRET)).await.map_err(|error| Code::AUTH_FIRST.with(error)),
        }
    }

    async fn log_in(&mut self, secret: &[u8]) -> Result<(&Session, &Arc<dyn Client>), AuthError> {
        let credentials = credentials(secret, self.certificate.as_ref());
        let login = WatchedLogin::new(self.cx.core(), credentials, self.cx.address).await?;
        let client = self.cx.shared.core.client(self.cx.address, &self.settings.user_agent);
        self.cx.permit.set_active();
        self.cx.permit.connection().set_name(&self.settings.client_id);
        self.cx.identify(login.session(), &self.settings.user_agent);
        let (login, client) = self.login.insert((login, client));
        Ok((login.session(), client))
    }

    /// Completes when [`Self::check`] and the permission checks are due. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        match (&mut self.login, self.deadline) {
            (_, None) => std::future::pending().await,
            (Some((login, _)), _) => login.changed().await,
            (None, Some(deadline)) => tokio::time::sleep_until(deadline).await,
        }
    }

    /// Fails unless the client has credentials that are still valid.
    pub(super) async fn check(&mut self) -> Result<(), ProtocolError> {
        let (login, _) =
            self.login.as_mut().ok_or_else(|| Code::AUTH_FIRST.with("AUTH did not arrive in time"))?;
        login.check().await.map_err(|reason| Code::AUTH_FAILED.with(reason))
    }
}
