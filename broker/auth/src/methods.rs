//! Chooses the authentication method for a client's credentials. Invalid credentials never fall back to
//! another method or to the anonymous role.

use crate::AuthError::{self, Refused};
use crate::oidc::Oidc;
use crate::passwords::Passwords;
use crate::token::{ClaimRules, Key, Token};
use crate::{Authenticator, Credentials, Identity};
use futures::future::BoxFuture;
use geminga_common::clock::Clock;
use geminga_common::tls::PeerCertificate;
use geminga_common::watched_files::Watched;
use std::sync::Arc;

/// All configured methods.
pub(crate) struct Methods {
    /// The keys from files, and the rules for their tokens.
    pub(crate) keys: Watched<Vec<Key>>,
    pub(crate) rules: ClaimRules,
    pub(crate) oidc: Oidc,
    pub(crate) passwords: Option<Passwords>,
    pub(crate) anonymous_role: Option<Arc<str>>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Methods {
    async fn token(&self, text: &[u8]) -> Result<Identity, AuthError> {
        let token = Token::parse(text)?;
        match self.oidc.keys_for(&token, self.clock.mono()).await? {
            Some(keys) => token.verify(&keys, &self.oidc.rules, self.clock.wall_ms()),
            None => token.verify(&self.keys.get(), &self.rules, self.clock.wall_ms()),
        }
    }

    /// The handshake has verified the certificate, but the connection may have outlived it.
    fn certificate(&self, certificate: &PeerCertificate) -> Result<Identity, AuthError> {
        if self.clock.wall_ms() >= certificate.expires_ms {
            return Err(Refused("the client certificate has expired"));
        }
        let name = certificate.common_name.as_deref();
        let role = name.ok_or(Refused("the client certificate must have exactly one common name"))?;
        Ok(Identity { role: role.into(), expires_ms: Some(certificate.expires_ms) })
    }
}

impl Authenticator for Methods {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let role = match credentials {
                Credentials::Token(text) => return self.token(text).await,
                Credentials::Certificate(certificate) => return self.certificate(certificate),
                Credentials::Malformed(reason) => return Err(Refused(reason)),
                Credentials::Scram(_) | Credentials::Signed(_) => {
                    return Err(Refused("only the users of a tenant can use SCRAM or an access key"));
                }
                Credentials::Password(text) | Credentials::TenantPassword(_, text) => {
                    let passwords = self.passwords.as_ref();
                    passwords.ok_or(Refused("this broker does not accept passwords"))?.verify(text).await?
                }
                Credentials::None => {
                    self.anonymous_role.clone().ok_or(Refused("credentials are required"))?
                }
            };
            Ok(Identity { role, expires_ms: None })
        })
    }

    fn has_verified(&self, credentials: &[u8]) -> bool {
        self.passwords.as_ref().is_some_and(|passwords| passwords.has_verified(credentials))
    }

    fn version(&self) -> u64 {
        self.keys.version() + self.oidc.version() + self.passwords.as_ref().map_or(0, Passwords::version)
    }
}
