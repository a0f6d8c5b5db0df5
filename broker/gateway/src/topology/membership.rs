//! What a protocol needs to announce its ports to the other brokers.

use crate::core::Core;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::Session;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The advertised address of a port.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// A broker's ports for one protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoints {
    /// The port without TLS.
    pub plain: Option<Endpoint>,
    /// The port with TLS.
    pub tls: Option<Endpoint>,
}

/// This broker's place in the metadata store.
pub struct Membership {
    /// The store.
    pub metadata: Arc<dyn MetadataStore>,
    /// The cluster's keys.
    pub keys: Arc<Keys>,
    /// The broker's lease.
    pub lease: Session,
    /// `false` in a standalone server.
    pub in_cluster: bool,
    /// Cancelled when the broker starts to close its topics.
    pub draining: CancellationToken,
}

impl Membership {
    /// The membership of a running broker.
    #[must_use]
    pub fn of(core: &Core) -> Self {
        let storage = &core.topics.storage;
        Self {
            metadata: storage.metadata.clone(),
            keys: storage.keys.clone(),
            lease: storage.lease.clone(),
            in_cluster: core.rpc().link.get().is_some(),
            draining: core.topics.context.draining.child_token(),
        }
    }
}
