//! Reads the credentials of CONNECT, and ends a connection whose credentials or grants no longer hold.
//!
//! The checks run in their own task, because back-pressure can stall the connection's reader.

use crate::context::Context;
use crate::peer::{ConsumerSlot, ProducerSlot};
use crate::respond;
use bytes::Bytes;
use geminga_broker_core::auth::{AuthError, Credentials};
use geminga_broker_core::session::LoginRequest;
use geminga_broker_core::{SERVER_VERSION, TopicError};
use geminga_common::ids::RequestId;
use geminga_common::tls::PeerCertificate;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The time that a client has to answer AUTH_CHALLENGE.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest sleep before the expiry time is compared with the wall clock again, which may have been set.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);
/// The pause before a producer or consumer that is still being created is checked again.
const PENDING_RECHECK: Duration = Duration::from_millis(200);
/// The challenge with which Pulsar's clients are asked for fresh credentials.
const REFRESH: &[u8] = b"PulsarAuthRefresh";

/// Converts the authentication method and data of CONNECT or AUTH_RESPONSE.
pub(crate) fn credentials(method: &str, data: &[u8], certificate: Option<&PeerCertificate>) -> Credentials {
    match (method, certificate) {
        ("token", _) => Credentials::Token(data.to_vec()),
        ("basic", _) => Credentials::Password(data.to_vec()),
        ("tls" | "none" | "", Some(certificate)) => Credentials::Certificate(certificate.clone()),
        ("tls", None) => {
            Credentials::Malformed("the method is tls, but the connection has no client certificate")
        }
        ("none" | "", None) => Credentials::None,
        _ => Credentials::Malformed("unknown authentication method; use token, basic or tls"),
    }
}

/// Tells the client why it was not authenticated. The caller then closes the connection.
pub(crate) fn refuse(cx: &Context, error: AuthError) {
    let code = match error {
        AuthError::Refused(_) => ServerError::AuthenticationError,
        AuthError::Unavailable(_) => ServerError::ServiceNotReady,
    };
    respond::error(&cx.peer, RequestId::NONE, code, error.to_string());
}

/// Watches the access of one authenticated connection.
pub(crate) struct AccessMonitor {
    pub(crate) cx: Context,
    /// The connection's current credentials.
    pub(crate) login: LoginRequest,
    pub(crate) expires_ms: Option<u64>,
    /// The method to name in AUTH_CHALLENGE, or `None` if the client cannot answer one.
    pub(crate) refresh_method: Option<String>,
    pub(crate) responses: mpsc::Receiver<wire::AuthData>,
    /// From `Core::access_changes`, taken before the client was authenticated.
    pub(crate) changes: watch::Receiver<u64>,
    /// The value of `changes` at which the credentials were last verified.
    pub(crate) keys_version: u64,
}

/// Why a connection lost its access.
#[derive(Debug, thiserror::Error)]
enum Lost {
    #[error(transparent)]
    Credentials(#[from] AuthError),
    #[error(transparent)]
    Grant(#[from] TopicError),
}

impl AccessMonitor {
    /// Runs until the connection ends, and closes it if it loses its access.
    pub(crate) async fn run(mut self) {
        let peer = self.cx.peer.clone();
        let Some(Err(lost)) = peer.closing().run_until_cancelled(self.watch()).await else { return };
        tracing::debug!(address = peer.address, %lost, "closing a connection that has lost its access");
        if let Lost::Credentials(error) = lost {
            refuse(&self.cx, error);
        }
        // Detach here, because the reader may be waiting for the publish budget.
        peer.detach();
    }

    /// Returns `Ok` when the broker stops.
    async fn watch(&mut self) -> Result<(), Lost> {
        let mut has_pending = false;
        loop {
            let now_ms = self.cx.core.clock().wall_ms();
            let left = self.expires_ms.map(|at| Duration::from_millis(at.saturating_sub(now_ms)));
            if left.is_some_and(|left| left.is_zero()) {
                self.refresh(AuthError::Refused("the credentials have expired")).await?;
                continue;
            }
            tokio::select! {
                () = tokio::time::sleep(left.unwrap_or_default().min(EXPIRY_CHECK_MAX)), if left.is_some() => continue,
                () = tokio::time::sleep(PENDING_RECHECK), if has_pending => {}
                changed = self.changes.changed() => if changed.is_err() {
                    return Ok(());
                }
            }
            has_pending = self.check_grants()?;
            self.check_keys().await?;
        }
    }

    /// Checks all producers and consumers. Returns whether some are still being created: they were authorized
    /// with the earlier grants, so they must be checked later.
    fn check_grants(&self) -> Result<bool, TopicError> {
        let (slots, session, mut has_pending) = (self.cx.peer.slots(), &self.cx.session, false);
        for slot in slots.producers.values() {
            match slot {
                ProducerSlot::Ready(it) | ProducerSlot::Waiting(it) => {
                    session.recheck_producer(&it.producer)?
                }
                ProducerSlot::Pending(_) => has_pending = true,
                ProducerSlot::ClosedByBroker(_) => {}
            }
        }
        for slot in slots.consumers.values() {
            match slot {
                ConsumerSlot::Ready(consumer) => session.recheck_consumer(consumer)?,
                ConsumerSlot::Pending(_) => has_pending = true,
            }
        }
        Ok(has_pending)
    }

    /// Verifies the credentials again if keys or passwords have changed.
    async fn check_keys(&mut self) -> Result<(), AuthError> {
        let version = *self.changes.borrow();
        if std::mem::replace(&mut self.keys_version, version) == version {
            return Ok(());
        }
        match self.login.authenticate(&self.cx.core).await {
            Ok(_) => Ok(()),
            Err(error) => self.refresh(error).await,
        }
    }

    /// Asks the client for new credentials, which must prove the same role. Fails with `reason` if the client
    /// does not answer.
    async fn refresh(&mut self, reason: AuthError) -> Result<(), AuthError> {
        let method = self.refresh_method.clone().ok_or(reason)?;
        let _unrequested = self.responses.try_recv();
        let challenge = wire::AuthData {
            auth_method_name: Some(method.clone()),
            auth_data: Some(Bytes::from_static(REFRESH)),
        };
        respond::command(&self.cx.peer, Type::AuthChallenge, |c| {
            c.auth_challenge = Some(Box::new(wire::CommandAuthChallenge {
                server_version: Some(SERVER_VERSION.to_owned()),
                challenge: Some(challenge),
                protocol_version: self.cx.peer.handshake().map(|handshake| handshake.protocol_version),
            }));
        });
        let response = tokio::time::timeout(CHALLENGE_TIMEOUT, self.responses.recv()).await;
        self.login.credentials =
            credentials(&method, response.ok().flatten().ok_or(reason)?.auth_data(), None);
        let login = self.login.authenticate(&self.cx.core).await?;
        if login.session.principal() != self.cx.session.principal() {
            return Err(AuthError::Refused("the role of an open connection cannot change"));
        }
        self.expires_ms = login.expires_ms;
        Ok(())
    }
}
