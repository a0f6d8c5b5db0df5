//! Reads the credentials of CONNECT, and ends a connection whose credentials or grants no longer hold.
//!
//! The checks run in their own task, because back-pressure can stall the connection's reader.

use crate::context::Context;
use crate::peer::{ConsumerSlot, ProducerSlot};
use crate::respond;
use bytes::Bytes;
use geminga_broker_auth::{AuthError, Credentials};
use geminga_broker_gateway::session::WatchedLogin;
use geminga_broker_rules::{SERVER_VERSION, TopicError};
use geminga_common::ids::RequestId;
use geminga_common::tls::PeerCertificate;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;

/// The time that a client has to answer AUTH_CHALLENGE.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(5);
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
    pub(crate) login: WatchedLogin,
    /// The method to name in AUTH_CHALLENGE, or `None` if the client cannot answer one.
    pub(crate) refresh_method: Option<String>,
    pub(crate) responses: mpsc::Receiver<wire::AuthData>,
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

    async fn watch(&mut self) -> Result<Infallible, Lost> {
        let mut has_pending = false;
        loop {
            tokio::select! {
                () = tokio::time::sleep(PENDING_RECHECK), if has_pending => {}
                () = self.login.changed() => {}
            }
            has_pending = self.check_grants()?;
            if let Err(reason) = self.login.check().await {
                self.refresh(reason.into()).await?;
            }
        }
    }

    /// Checks all producers and consumers. Returns whether some are still being created: they were authorized
    /// with the earlier grants, so they must be checked later.
    fn check_grants(&self) -> Result<bool, TopicError> {
        let slots = self.cx.peer.slots();
        let session = &self.cx.session;
        let mut has_pending = false;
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
        let credentials = credentials(&method, response.ok().flatten().ok_or(reason)?.auth_data(), None);
        self.login.renew(credentials, "the role of an open connection cannot change").await
    }
}
