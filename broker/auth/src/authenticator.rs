//! The interface to the authentication methods.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use geminga_common::error::Code;
use geminga_common::names::TenantName;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;

/// What a client presents to authenticate. It has no `Debug` implementation, so that it cannot be logged.
#[derive(Clone)]
pub enum Credentials {
    /// The client presented nothing.
    None,
    /// A JSON Web Token.
    Token(Vec<u8>),
    /// A user name and a password, as `user:password`.
    Password(Vec<u8>),
    /// The same, from a client whose tenant is known, so that the user's name need not include it.
    TenantPassword(TenantName, Vec<u8>),
    /// The result of a SCRAM exchange.
    Scram(crate::scram::Proof),
    /// An access key whose signature is verified.
    Signed(Box<crate::AccessKey>),
    /// A certificate that the TLS handshake has verified.
    Certificate(PeerCertificate),
    /// Credentials that the protocol could not decode, with the reason.
    Malformed(&'static str),
}

impl Credentials {
    /// Parses the value of HTTP's `Authorization` header.
    #[must_use]
    pub fn from_authorization(value: &[u8]) -> Self {
        let (scheme, data) =
            value.split_at(value.iter().position(|byte| *byte == b' ').unwrap_or(value.len()));
        if scheme.eq_ignore_ascii_case(b"bearer") {
            return Self::Token(data.trim_ascii().to_vec());
        }
        if !scheme.eq_ignore_ascii_case(b"basic") {
            return Self::Malformed("the Authorization header must use the scheme Bearer or Basic");
        }
        let decoded = STANDARD.decode(data.trim_ascii());
        decoded.map_or(Self::Malformed("the Basic credentials are not valid base64"), Self::Password)
    }

    /// Looks for the user of a password in this tenant, unless its name includes another.
    #[must_use]
    pub fn in_tenant(self, tenant: &TenantName) -> Self {
        match self {
            Self::Password(text) => Self::TenantPassword(tenant.clone(), text),
            other => other,
        }
    }

    /// Whether a secret has the form of a JWT, with or without the prefix `token:`.
    #[must_use]
    pub fn is_token(secret: &[u8]) -> bool {
        let token = secret.strip_prefix(b"token:").unwrap_or(secret);
        token.starts_with(b"ey") && token.split(|byte| *byte == b'.').count() == 3
    }

    /// For protocols that have one field for tokens and passwords. The secret is a token if it has the form of a
    /// JWT, with or without the prefix `token:`, or if `user` is empty.
    #[must_use]
    pub fn from_secret(user: &str, secret: &[u8]) -> Self {
        if Self::is_token(secret) || user.is_empty() {
            Self::Token(secret.strip_prefix(b"token:").unwrap_or(secret).into())
        } else {
            Self::Password([user.as_bytes(), b":", secret].concat())
        }
    }
}

/// The result of a successful authentication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The client's role.
    pub role: Arc<str>,
    /// When the credentials expire, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

/// Why a client was not authenticated. The texts are constants, so they cannot contain credentials.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthError {
    /// The credentials are missing or invalid.
    #[error("{code}: authentication failed: {0}", code = Code::AUTHENTICATION)]
    Refused(&'static str),
    /// The credentials cannot be checked right now. Retryable.
    #[error("{code}: cannot check the credentials: {0}. Try again", code = Code::SERVICE_NOT_READY)]
    Unavailable(&'static str),
}

/// Verifies credentials.
pub trait Authenticator: Send + Sync {
    /// Returns the identity that the credentials prove. Slow work must not block the calling thread.
    fn authenticate<'a>(&'a self, credentials: &'a Credentials)
    -> BoxFuture<'a, Result<Identity, AuthError>>;

    /// Whether `user:password` has been accepted before, so that no hash is needed to accept it again.
    fn has_verified(&self, _credentials: &[u8]) -> bool {
        false
    }

    /// A number that changes when keys or passwords change. Open connections are then verified again.
    fn version(&self) -> u64;
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn basic_credentials_round_trip_and_other_schemes_are_refused(bytes: Vec<u8>) {
            let header = format!("bASic  {}", STANDARD.encode(&bytes));
            let parsed = Credentials::from_authorization(header.as_bytes());
            prop_assert!(matches!(parsed, Credentials::Password(decoded) if decoded == bytes));
            let other = [b"Bearerx", &bytes[..]].concat();
            prop_assert!(matches!(Credentials::from_authorization(&other), Credentials::Malformed(_)));
        }
    }
}
