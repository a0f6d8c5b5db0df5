//! Accepts the clients of the protocols that any broker serves, and completes their TLS handshakes.
//!
//! The servers return boxed futures. The body of an `async fn` is compiled in the crate that awaits it, so every
//! protocol would otherwise be compiled here, with this crate's optimisation level.

use crate::optional_tls::OptionalTls;
use geminga_broker_amqp::AmqpServer;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_broker_mqtt::MqttServer;
use geminga_broker_nsq::NsqServer;
use geminga_broker_rocketmq::RocketMqServer;
use geminga_common::connections::{ConnectionLimiter, ConnectionPermit};
use geminga_common::listener::Listener;
use geminga_common::names::NamespaceName;
use geminga_common::spoken::Spoken;
use geminga_common::tasks::OnFailure;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

#[derive(Clone)]
pub(crate) enum Server {
    Mqtt(MqttServer),
    Amqp(AmqpServer),
    Nsq(NsqServer),
    NsqHttp(NsqServer, Arc<dyn TopicChanges>),
    RocketMq(RocketMqServer, Arc<dyn TopicChanges>),
}

impl Server {
    fn protocols(&self) -> &'static [Spoken] {
        match self {
            // WebSocket starts as HTTP.
            Self::Mqtt(_) => &[Spoken::Mqtt, Spoken::Http],
            Self::Amqp(_) => &[Spoken::Amqp],
            Self::Nsq(_) => &[Spoken::Nsq],
            Self::NsqHttp(..) => &[Spoken::Http],
            Self::RocketMq(..) => &[Spoken::Remoting, Spoken::Http2],
        }
    }
}

pub(crate) struct Port {
    pub(crate) core: Arc<Core>,
    pub(crate) server: Server,
    pub(crate) listener: Listener,
    /// For the protocols that have one port.
    pub(crate) tls: Arc<OptionalTls>,
    /// The namespace of clients that name none.
    pub(crate) namespace: NamespaceName,
}

impl Port {
    /// Accepts clients until the broker's tasks are stopped.
    pub(crate) async fn run(self, protocol: &str, limiter: Arc<ConnectionLimiter>) {
        let stop = self.core.tasks().token();
        let port = Arc::new(self);
        let accept = || limiter.accept(&port.listener.socket, &**port.core.clock());
        while let Some((socket, address, permit)) = stop.run_until_cancelled(accept()).await {
            let serving = port.clone();
            // A child token has its own lock, so connections do not contend when they poll it.
            let stop = stop.child_token();
            port.core.tasks().spawn(format!("{protocol} connection {address}"), OnFailure::Log, async move {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = permit.evicted() => {}
                    _ = serving.serve(socket, address, &permit) => {}
                }
            });
        }
    }

    /// Each stage is boxed, so that a connection holds the memory of only the current one.
    /// Returns `None` if the TLS handshake fails.
    async fn serve(&self, socket: TcpStream, address: SocketAddr, permit: &ConnectionPermit) -> Option<()> {
        let clock = &**self.core.clock();
        let namespace = &self.namespace;
        let open = |socket| Box::pin(self.listener.transport.open(socket, address, clock));
        let _works_without = socket.set_nodelay(true);
        let serving = match &self.server {
            Server::Mqtt(server) => server.serve(open(socket).await?, address, permit, namespace),
            Server::Amqp(server) => server.serve(open(socket).await?, address, permit, namespace),
            Server::NsqHttp(server, deleter) => {
                server.serve_http(open(socket).await?, address, permit, namespace, &**deleter)
            }
            Server::Nsq(server) => {
                let OptionalTls { acceptor, is_required, .. } = &*self.tls;
                server.serve(socket, acceptor.as_ref(), *is_required, address, permit, namespace)
            }
            Server::RocketMq(server, changes) => {
                let local = socket.local_addr().ok()?;
                let stream = Box::pin(self.tls.open_http2(socket, address, clock)).await?;
                server.serve(stream, [address, local], permit, namespace, changes)
            }
        };
        serving.await;
        permit.report_other_protocol(self.server.protocols(), clock.mono());
        Some(())
    }
}
