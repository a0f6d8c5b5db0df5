//! Accepts the clients of the protocols that any broker serves, and completes their TLS handshakes.

use geminga_broker_amqp::AmqpServer;
use geminga_broker_core::Core;
use geminga_broker_mqtt::MqttServer;
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::listener::Listener;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

#[derive(Clone)]
pub(crate) enum Server {
    Mqtt(MqttServer),
    Amqp(AmqpServer),
}

pub(crate) struct Port {
    pub(crate) core: Arc<Core>,
    pub(crate) server: Server,
    pub(crate) listener: Listener,
    /// The namespace of clients that name none.
    pub(crate) namespace: NamespaceName,
}

impl Port {
    /// Accepts clients until the broker's tasks are stopped.
    pub(crate) async fn run(self, protocol: &str, limiter: Arc<ConnectionLimiter>) {
        let (stop, port) = (self.core.tasks().token(), Arc::new(self));
        let accept = || limiter.accept(&port.listener.socket, &**port.core.clock());
        while let Some((socket, address, permit)) = stop.run_until_cancelled(accept()).await {
            // A child token has its own lock, so connections do not contend when they poll it.
            let (serving, stop) = (port.clone(), stop.child_token());
            port.core.tasks().spawn(format!("{protocol} connection {address}"), OnFailure::Log, async move {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = permit.evicted() => {}
                    () = serving.serve(socket, address, &permit) => {}
                }
            });
        }
    }

    /// Each stage is boxed, so that a connection holds the memory of only the current one.
    async fn serve(&self, socket: TcpStream, address: SocketAddr, permit: &ConnectionPermit) {
        let opened = Box::pin(self.listener.transport.open(socket, address, &**self.core.clock())).await;
        let Some(stream) = opened else { return };
        match &self.server {
            Server::Mqtt(server) => Box::pin(server.serve(stream, address, permit, &self.namespace)).await,
            Server::Amqp(server) => Box::pin(server.serve(stream, address, permit, &self.namespace)).await,
        }
    }
}
