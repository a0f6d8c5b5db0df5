//! Opens a broker's port for other brokers.

use crate::listeners::ClientPorts;
use crate::{failure, process};
use anyhow::Context as _;
use geminga_broker::link::{Identity, Link, LinkTls, Secret};
use geminga_common::error::Coded as _;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use tokio::net::TcpListener;

/// The bound port of the link. Peers that connect wait in its backlog until the broker serves, so a broker that
/// is registered never refuses a connection.
pub(crate) struct BoundLink {
    listener: TcpListener,
    tls: Option<LinkTls>,
    /// The advertised `host:port`.
    pub(crate) address: String,
}

impl BoundLink {
    /// Loads the certificates and binds the port, on the address of the client ports.
    pub(crate) async fn bind(ports: &ClientPorts<'_>, port: u16) -> anyhow::Result<Self> {
        let tls = LinkTls::load(ports.tls).map_err(|error| failure::coded(error.code(), error))?;
        let listener = process::listen(ports.bind, port).await?;
        Ok(Self { address: geminga_broker::link_address(&listener, ports.advertised_host)?, listener, tls })
    }

    /// Reads or creates the cluster's secret. Call this after the cluster level is initialized, because a new
    /// cluster is recognized by having no keys.
    pub(crate) async fn join(
        self,
        metadata: &dyn MetadataStore,
        cluster: &str,
    ) -> anyhow::Result<(TcpListener, Link)> {
        let secret = Secret::load(metadata, &Keys::new(cluster)).await;
        let secret = secret.context("GM-5001: reading the secret of the link between brokers")?;
        let identity = Identity { cluster: cluster.to_owned(), address: self.address, secret, tls: self.tls };
        Ok((self.listener, Link::new(identity)))
    }
}
