//! The entry point for the broker.

use crate::context::{Context, Shared};
use crate::{http, tcp};
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_common::connections::ConnectionPermit;
use geminga_common::names::NamespaceName;
use geminga_common::tls::{Acceptor, Stream};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Serves NSQ clients. Cheap to clone.
#[derive(Clone)]
pub struct NsqServer(Arc<Shared>);

impl NsqServer {
    /// Lets other brokers ask for this broker's NSQ ports.
    #[must_use]
    pub fn start(core: &Arc<Core>) -> Self {
        Self(Arc::new(Shared::new(core)))
    }

    /// Serves one connection of the TCP protocol until it ends. With `tls`, the client may ask for TLS in
    /// `IDENTIFY`. Dropping the future requeues the messages in flight.
    pub fn serve<'a>(
        &'a self,
        socket: TcpStream,
        tls: Option<&'a Acceptor>,
        tls_required: bool,
        address: SocketAddr,
        permit: &'a ConnectionPermit,
        namespace: &'a NamespaceName,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let cx = Context { shared: &self.0, address: &address.to_string(), permit, namespace };
            Box::pin(tcp::serve(cx, socket, tls, tls_required)).await;
        })
    }

    /// Serves one HTTP connection until it ends.
    pub fn serve_http<'a>(
        &'a self,
        stream: Stream,
        address: SocketAddr,
        permit: &'a ConnectionPermit,
        namespace: &'a NamespaceName,
        deleter: &'a dyn TopicChanges,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let cx = Context { shared: &self.0, address: &address.to_string(), permit, namespace };
            Box::pin(http::serve(cx, stream, deleter)).await;
        })
    }
}
