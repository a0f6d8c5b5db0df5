//! The entry point for the broker.

use crate::connection;
use crate::vhost::Vhosts;
use futures::future::BoxFuture;
use geminga_api::inventory::{AmqpExchange, AmqpQueue};
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::Core;
use geminga_common::connections::ConnectionPermit;
use geminga_common::names::NamespaceName;
use geminga_common::tls::Stream;
use std::net::SocketAddr;
use std::sync::Arc;

/// Serves clients of AMQP 0-9-1 and 1.0. Cheap to clone.
#[derive(Clone)]
pub struct AmqpServer(pub(crate) Arc<Vhosts>);

impl AmqpServer {
    /// Lets this broker own queues and topologies, which every broker must do even without an AMQP port.
    #[must_use]
    pub fn start(core: &Arc<Core>) -> Self {
        let vhosts = Vhosts::start(core);
        core.inventory().register::<AmqpQueue>(Arc::<Vhosts>::downgrade(&vhosts));
        core.inventory().register::<AmqpExchange>(Arc::<Vhosts>::downgrade(&vhosts));
        core.bridge().register(Kind::Amqp, Arc::<Vhosts>::downgrade(&vhosts));
        Self(vhosts)
    }

    /// Tells the management API which namespace the virtual host `/` is.
    pub fn set_default_namespace(&self, namespace: &NamespaceName) {
        self.0.default_namespace.get_or_init(|| namespace.clone());
    }

    /// Serves one connection until it ends. Dropping the future counts as a lost connection.
    pub fn serve<'a>(
        &'a self,
        stream: Stream,
        address: SocketAddr,
        permit: &'a ConnectionPermit,
        default_namespace: &'a NamespaceName,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            connection::serve(&self.0, stream, &address.to_string(), permit, default_namespace).await;
        })
    }
}
