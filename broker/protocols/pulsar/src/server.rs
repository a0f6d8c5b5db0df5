//! The listeners of the Pulsar ports, and the entry for clients that other brokers relay.

use crate::connection::{self, Shared};
use crate::groups::Groups;
use crate::relay::{Origin, Relay};
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_rpc::Link;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::listener::Listener;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::OnFailure;
use geminga_common::tls::Stream;
use std::sync::Arc;

/// Serves clients of the Pulsar protocol. Cheap to clone.
#[derive(Clone)]
pub struct PulsarServer {
    core: Arc<Core>,
    shared: Arc<Shared>,
    limiter: Arc<ConnectionLimiter>,
    _groups: Arc<Groups>,
}

impl PulsarServer {
    /// Creates the server. `catch_up` is the low-priority thread pool that writes to consumers that are far
    /// behind. `link` is `None` in a standalone server.
    #[must_use]
    pub fn new(
        core: Arc<Core>,
        limiter: Arc<ConnectionLimiter>,
        catch_up: LowPriorityPool,
        link: Option<Link>,
    ) -> Self {
        core.rpc().describe::<crate::relay::Header>();
        let relay = link.map(|link| Relay::new(core.clone(), link, limiter.clone()));
        let _groups = Groups::start(&core);
        Self { shared: Arc::new(Shared::new(core.clone(), catch_up, relay)), core, limiter, _groups }
    }

    /// Accepts clients until the broker's tasks are stopped.
    pub fn serve(self, listeners: Vec<Listener>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let ports = listeners.iter().map(|listener| self.accept(listener));
            self.core.tasks().token().run_until_cancelled(futures::future::join_all(ports)).await;
        })
    }

    /// Serves a client that another broker relays over the link. The client certificate that `header` names is
    /// believed.
    pub fn serve_relayed<'a>(&'a self, header: &'a [u8], stream: Stream) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some((origin, process)) = Origin::decode(header)
                && let Some(permit) = self.limiter.admit(origin.address, self.core.clock().mono())
            {
                let mut serve =
                    std::pin::pin!(connection::serve(self.shared.clone(), stream, origin, &permit));
                tokio::select! {
                    () = &mut serve => return,
                    // The client's exclusive producers and consumers must be free when it returns through another broker.
                    () = self.core.rpc().departure(process) => permit.evict(),
                }
                serve.await;
            }
        })
    }

    async fn accept(&self, listener: &Listener) {
        let core = &self.core;
        loop {
            let (socket, address, permit) = self.limiter.accept(&listener.socket, &**core.clock()).await;
            let shared = self.shared.clone();
            let transport = listener.transport.clone();
            let clock = core.clock().clone();
            core.tasks().spawn(format!("connection {address}"), OnFailure::Log, async move {
                // Boxed, so that the state of a TLS handshake does not enlarge every connection's task.
                let stream = tokio::select! {
                    stream = Box::pin(transport.open(socket, address, &*clock)) => stream,
                    () = permit.evicted() => None,
                };
                if let Some(stream) = stream {
                    let origin =
                        Origin { address, certificate: stream.peer_certificate(), is_relayed: false };
                    connection::serve(shared, stream, origin, &permit).await;
                }
            });
        }
    }
}
