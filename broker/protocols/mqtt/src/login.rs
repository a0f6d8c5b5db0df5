//! Authenticates a client, and ends its connection when its credentials no longer hold.

use crate::packet::UserInfo;
use crate::reason::Reason;
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::session::{LoginEnded, WatchedLogin};
use geminga_common::names::NamespaceName;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;

pub(crate) struct Login {
    pub(crate) watched: WatchedLogin,
    /// The namespace that the user name selects.
    pub(crate) namespace: Option<NamespaceName>,
}

impl Login {
    /// The user name is `tenant/namespace` with a token, `tenant/namespace/user` with a password, or any other name
    /// with either. Without a password, the certificate authenticates the client.
    pub(crate) async fn new(
        core: &Arc<Core>,
        info: UserInfo,
        certificate: Option<PeerCertificate>,
        address: &str,
        default_namespace: &NamespaceName,
    ) -> Result<Self, Reason> {
        let name = info.name.as_deref().unwrap_or_default();
        let (namespace, user) = NamespaceName::split_login(name).map_err(|_| Reason::BadCredentials)?;
        let credentials = match info.password.filter(|password| !password.is_empty()) {
            Some(password) => Credentials::from_secret(user.unwrap_or_default(), &password)
                .in_tenant(namespace.as_ref().unwrap_or(default_namespace).tenant()),
            None => certificate.map_or(Credentials::None, Credentials::Certificate),
        };
        Ok(Self { watched: WatchedLogin::new(core, credentials, address).await?, namespace })
    }

    /// Completes when the credentials expire or are no longer accepted.
    pub(crate) async fn lost(&mut self) -> Reason {
        match self.watched.ended().await {
            LoginEnded::Expired => Reason::NotAuthorized,
            LoginEnded::Rejected(error) => error.into(),
        }
    }
}
