//! Authenticates a connection, and ends it when its credentials no longer hold.
//!
//! SASL is optional on every port. A client that skips it is authenticated by its certificate, or as the anonymous
//! role. Every request checks its grants, and a Fetch watches them while it waits.

use super::End;
use super::sasl::{Expected, MECHANISMS, Presented, Step};
use crate::context::Context;
use geminga_broker_auth::{AuthError, Credentials, Principal};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::session::WatchedLogin;
use geminga_common::connections::ConnectionPermit;
use geminga_common::open_connection::OpenConnection;
use geminga_common::tls::PeerCertificate;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::watch;

/// A response, and whether the connection ends after it.
type Answer<T> = (T, Result<(), End>);

/// A SASL exchange after its handshake.
struct Exchange {
    expected: Expected,
    /// After a handshake of version 0, the token comes without a request header.
    is_bare: bool,
}

pub(super) struct Access<'a> {
    certificate: Option<PeerCertificate>,
    /// `None` for a relayed client.
    permit: Option<&'a ConnectionPermit>,
    verified: watch::Sender<Option<WatchedLogin>>,
    exchange: Option<Exchange>,
    /// The role and the namespace can no longer change.
    is_established: bool,
}

impl<'a> Access<'a> {
    /// The receiver is for [`monitor`].
    pub(super) fn new(
        certificate: Option<PeerCertificate>,
        permit: &'a ConnectionPermit,
    ) -> (Self, watch::Receiver<Option<WatchedLogin>>) {
        let (verified, receiver) = watch::channel(None);
        (
            Self { certificate, permit: Some(permit), verified, exchange: None, is_established: false },
            receiver,
        )
    }

    /// The broker that relays the client has authenticated it, and monitors its credentials.
    pub(super) fn relayed() -> Self {
        Self {
            certificate: None,
            permit: None,
            verified: watch::Sender::new(None),
            exchange: None,
            is_established: true,
        }
    }

    /// `None` for a relayed client, which the relaying broker lists.
    pub(super) fn listed(&self) -> Option<&OpenConnection> {
        self.permit.map(|permit| &**permit.connection())
    }

    fn establish(&mut self, cx: &Context) {
        self.is_established = true;
        self.listed().inspect(|it| it.add_namespace(&cx.namespace));
    }

    pub(super) fn expects_bare_token(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.is_bare)
    }

    /// Fails unless the client may send ordinary requests.
    pub(super) async fn require(&mut self, cx: &mut Context) -> Result<(), End> {
        if self.exchange.is_some() {
            return Err(End::Violation("a request interrupted the SASL exchange"));
        }
        if !self.is_established {
            self.log_in_without_sasl(cx).await?;
            self.establish(cx);
        }
        Ok(())
    }

    /// Ends the handshake timeout of a client that needs no SASL, because it may stay idle after ApiVersions.
    pub(super) async fn try_without_sasl(&mut self, cx: &mut Context) {
        if !self.is_established && (self.certificate.is_some() || cx.shared.core.access_changes().is_none()) {
            let _sasl_may_follow = self.log_in_without_sasl(cx).await;
        }
    }

    async fn log_in_without_sasl(&mut self, cx: &mut Context) -> Result<(), AuthError> {
        let credentials = self.certificate.clone().map_or(Credentials::None, Credentials::Certificate);
        self.log_in(cx, Presented { credentials, namespace: None, role: None }).await.map(drop)
    }

    pub(super) fn handshake(
        &mut self,
        request: &SaslHandshakeRequest,
        version: i16,
    ) -> Answer<SaslHandshakeResponse> {
        let response = SaslHandshakeResponse::default()
            .with_mechanisms(MECHANISMS.into_iter().map(|(name, _)| name.into()).collect());
        let (error, reason) =
            match MECHANISMS.into_iter().find(|(name, _)| *name == request.mechanism.as_str()) {
                _ if self.exchange.is_some() => (ResponseError::IllegalSaslState, "repeated SASL handshake"),
                None => (ResponseError::UnsupportedSaslMechanism, "unsupported SASL mechanism"),
                Some((_, expected)) => {
                    self.exchange = Some(Exchange { expected, is_bare: version == 0 });
                    return (response, Ok(()));
                }
            };
        (response.with_error_code(error.code()), Err(End::Violation(reason)))
    }

    pub(super) async fn authenticate(
        &mut self,
        cx: &mut Context,
        request: SaslAuthenticateRequest,
    ) -> Result<Answer<SaslAuthenticateResponse>, End> {
        let response = SaslAuthenticateResponse::default().with_error_message(None);
        let (error, end) = match self.receive(cx, &request.auth_bytes).await {
            Ok((answer, expires_ms)) => {
                let now_ms = cx.shared.core.clock().wall_ms();
                // Java converts the lifetime to nanoseconds, so a distant expiry must not overflow there.
                let lifetime = expires_ms.map_or(0, |at| at.saturating_sub(now_ms).clamp(1, i32::MAX as u64));
                return Ok((
                    response.with_auth_bytes(answer.into()).with_session_lifetime_ms(lifetime as i64),
                    Ok(()),
                ));
            }
            // Clients give up after an authentication error, but retry after a disconnect.
            Err(end @ End::Unauthenticated(AuthError::Unavailable(_))) => return Err(end),
            Err(end @ End::Unauthenticated(_)) => (ResponseError::SaslAuthenticationFailed, end),
            Err(end) => (ResponseError::IllegalSaslState, end),
        };
        Ok((
            response.with_error_code(error.code()).with_error_message(Some(end.to_string().into())),
            Err(end),
        ))
    }

    pub(super) async fn bare_token(&mut self, cx: &mut Context, message: &[u8]) -> Result<String, End> {
        Ok(self.receive(cx, message).await?.0)
    }

    /// Returns the answer to a SASL message and, after the last one, when the credentials expire.
    async fn receive(&mut self, cx: &mut Context, message: &[u8]) -> Result<(String, Option<u64>), End> {
        let exchange = self.exchange.take().ok_or(End::Violation("SaslAuthenticate without a handshake"))?;
        let (presented, answer) = match exchange.expected.receive(cx, message) {
            Ok((Step::LogIn(presented), answer)) => (presented, answer),
            Ok((Step::Continue(expected), answer)) => {
                self.exchange = Some(Exchange { expected, is_bare: exchange.is_bare });
                return Ok((answer, None));
            }
            Err(reason) => {
                let _audited = verify(cx, Credentials::Malformed(reason)).await;
                return Err(AuthError::Refused(reason).into());
            }
        };
        let expires_ms = self.log_in(cx, presented).await?;
        self.establish(cx);
        Ok((answer, expires_ms))
    }

    /// Verifies credentials, sets the connection's session, and returns when they expire.
    async fn log_in(&mut self, cx: &mut Context, presented: Presented) -> Result<Option<u64>, AuthError> {
        let namespace = presented.namespace.unwrap_or_else(|| cx.ports.namespace.clone());
        let login = verify(cx, presented.credentials.in_tenant(namespace.tenant())).await?;
        if let (Some(claimed), Principal::Role(role)) = (&presented.role, login.session().principal())
            && claimed.as_str() != &**role
        {
            return Err(AuthError::Refused("the authorization identity is not the role of the credentials"));
        }
        if self.is_established
            && (login.session().principal(), &namespace) != (cx.session.principal(), &cx.namespace)
        {
            return Err(AuthError::Refused("the role and namespace of an open connection cannot change"));
        }
        cx.session = login.session().clone();
        cx.namespace = namespace;
        self.permit.inspect(|it| it.set_active());
        self.listed().inspect(|it| it.identify("kafka", &cx.session.principal().role()));
        let expires_ms = login.expires_ms();
        self.verified.send_replace(Some(login));
        Ok(expires_ms)
    }
}

async fn verify(cx: &Context, credentials: Credentials) -> Result<WatchedLogin, AuthError> {
    WatchedLogin::new(&cx.shared.core, credentials, cx.client.address()).await
}

/// Fails when the client does not authenticate in time, or its latest credentials expire or are no longer accepted.
pub(super) async fn monitor(
    core: &Arc<Core>,
    mut logins: watch::Receiver<Option<WatchedLogin>>,
) -> Result<Infallible, End> {
    loop {
        let verified = logins.borrow_and_update().clone();
        tokio::select! {
            biased;
            Ok(()) = logins.changed() => {}
            lost = monitor_login(core, verified) => return lost,
        }
    }
}

async fn monitor_login(core: &Arc<Core>, verified: Option<WatchedLogin>) -> Result<Infallible, End> {
    let Some(mut login) = verified else {
        tokio::time::sleep(core.config().handshake_timeout()).await;
        return Err(End::Timeout("the handshake"));
    };
    Err(End::Unauthenticated(login.ended().await.into()))
}
