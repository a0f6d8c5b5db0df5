//! Authenticates a client with SASL.

use crate::error::{Exception, ReplyCode};
use crate::wire::Table;
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::session::{LoginEnded, WatchedLogin};
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;

/// Returns the user name and the password.
fn parse_response<'a>(mechanism: &str, response: &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    match mechanism {
        "PLAIN" => {
            let mut parts = response.splitn(3, |byte| *byte == 0).skip(1);
            Some((str::from_utf8(parts.next()?).ok()?, parts.next()?))
        }
        "AMQPLAIN" => Some((Table(response).text("LOGIN")?, Table(response).get("PASSWORD")?.bytes)),
        "ANONYMOUS" => Some(("guest", &[])),
        "EXTERNAL" => Some(("", &[])),
        _ => None,
    }
}

pub(crate) struct Login {
    pub(crate) watched: WatchedLogin,
    pub(crate) user: String,
}

impl Login {
    /// Without a password, the certificate authenticates the client.
    pub(crate) async fn new(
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
            _ => Credentials::from_secret(user, password),
        };
        Ok(Self { watched: WatchedLogin::new(core, credentials, address).await?, user: user.to_owned() })
    }

    /// Fails if the credentials have expired or are no longer accepted.
    pub(crate) async fn check(&mut self) -> Result<(), Exception> {
        self.watched.check().await.map_err(|reason| match reason {
            LoginEnded::Expired => ReplyCode::ConnectionForced.with(reason),
            LoginEnded::Rejected(error) => error.into(),
        })
    }

    /// Replaces the token or password with another of the same role.
    pub(crate) async fn update_secret(&mut self, secret: &[u8]) -> Result<(), Exception> {
        let credentials = Credentials::from_secret(&self.user, secret);
        let renewed = self.watched.renew(credentials, "the new secret belongs to another role").await;
        renewed.map_err(|error| ReplyCode::NotAllowed.with(error))
    }
}
