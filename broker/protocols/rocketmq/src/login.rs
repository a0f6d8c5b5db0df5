//! Turns the access key of a request into credentials, for gRPC and for Remoting.

use crate::client::Deps;
use geminga_broker_auth::{Credentials, signed_credentials};
use geminga_broker_rules::Client;
use geminga_common::names::{NamespaceName, TenantName};
use geminga_common::open_connection::OpenConnection;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;

/// A connection's client, certificate and default namespace, before authentication.
pub(crate) struct Peer {
    pub(crate) deps: Arc<Deps>,
    /// The connection as stats and the tenant's quota see it.
    pub(crate) client: Arc<dyn Client>,
    /// The connection as administrators see it.
    pub(crate) listed: Arc<OpenConnection>,
    pub(crate) certificate: Option<PeerCertificate>,
    /// The namespace of clients that name none.
    pub(crate) namespace: NamespaceName,
}

impl Peer {
    /// The access key may also be a token or `user:password`, and the security token a token or a password.
    pub(crate) fn credentials<'a>(
        &self,
        tenant: &TenantName,
        access_key: &str,
        token: &str,
        content: impl IntoIterator<Item = &'a [u8]>,
        signature: &[u8],
    ) -> Credentials {
        match (access_key, token) {
            ("", "") => self.certificate.clone().map_or(Credentials::None, Credentials::Certificate),
            (_, "") if access_key.contains(':') || Credentials::is_token(access_key.as_bytes()) => {
                let (user, secret) = access_key.split_once(':').unwrap_or(("", access_key));
                Credentials::from_secret(user, secret.as_bytes())
            }
            (_, "") => {
                signed_credentials(self.deps.core.catalog().logins(), tenant, access_key, content, signature)
            }
            _ => Credentials::from_secret(access_key, token.as_bytes()),
        }
    }
}
