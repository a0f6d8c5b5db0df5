//! A client's secret, which it sends with `AUTH` or as an HTTP bearer token.

use geminga_broker_auth::Credentials;
use geminga_common::tls::PeerCertificate;

/// Clients insist on sending a secret. This one selects the client certificate, or else the anonymous role.
pub(crate) const NO_SECRET: &[u8] = b"-";

/// The secret is a token, `user:password` or [`NO_SECRET`].
pub(crate) fn credentials(secret: &[u8], certificate: Option<&PeerCertificate>) -> Credentials {
    match str::from_utf8(secret).ok().and_then(|text| text.split_once(':')) {
        _ if secret == NO_SECRET => certificate.cloned().map_or(Credentials::None, Credentials::Certificate),
        Some((user, password)) => Credentials::from_secret(user, password.as_bytes()),
        None => Credentials::from_secret("", secret),
    }
}
