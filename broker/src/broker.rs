//! Starts and stops a broker.
//!
//! Start: the core, then its background tasks, then the listeners. Stop: [`Broker::drain`] closes the topics while
//! clients are still connected, and stopping the task group then ends the listeners and the connections.

use crate::accept::{Port, Server};
use crate::link_handler::LinkHandler;
use crate::listeners::Listeners;
use crate::optional_tls::OptionalTls;
use crate::peer_streams::LinkStreams;
use crate::protocol::Protocol;
use crate::protocol_ports::ProtocolPorts;
use crate::topic_changes::RestTopicChanges;
use futures::future::BoxFuture;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_broker_admin::HttpServer;
use geminga_broker_amqp::{AmqpFormat, AmqpServer};
use geminga_broker_catalog::NamespaceError;
use geminga_broker_catalog::reserved::MQTT_TOPIC;
use geminga_broker_gateway::Core;
use geminga_broker_kafka::{KafkaFormat, KafkaListeners, KafkaServer};
use geminga_broker_mqtt::{MqttFormat, MqttServer};
use geminga_broker_node::Node;
use geminga_broker_node::quota_exchange::QuotaExchange;
use geminga_broker_node::stuck_entries;
use geminga_broker_nsq::NsqServer;
use geminga_broker_pulsar::{PulsarFormat, PulsarServer, PulsarTransport};
use geminga_broker_rocketmq::RocketMqServer;
use geminga_broker_rules::Config;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::connections::{ConnectionLimiter, ConnectionLimits, PortLimiters};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A running broker: the protocol-neutral core, which serves topics, with the ports of all protocols on top.
pub struct Broker {
    pub(crate) node: Arc<Node>,
    pub(crate) core: Arc<Core>,
    kafka: KafkaServer,
    mqtt: MqttServer,
    amqp: AmqpServer,
    nsq: NsqServer,
    rocketmq: RocketMqServer,
    catch_up: LowPriorityPool,
    metadata_url: String,
}

impl Broker {
    /// Starts the broker's protocol-neutral core. No port accepts clients until `serve` is called.
    ///
    /// # Errors
    /// The metadata store cannot be read or written.
    pub fn start(config: Config, deps: Deps) -> BoxFuture<'static, Result<Arc<Self>, NamespaceError>> {
        Box::pin(async move {
            let catch_up = deps.catch_up.clone();
            let metadata_url = deps.metadata_url.clone();
            let transport = Arc::new(PulsarTransport::new(deps.clock.clone(), deps.tasks.clone()));
            let plugins = Plugins {
                formats: EntryFormats(vec![
                    Arc::new(PulsarFormat),
                    Arc::new(KafkaFormat),
                    Arc::new(MqttFormat),
                    Arc::new(AmqpFormat),
                ]),
                replication: Some(transport),
                partitioned_topics: if deps.addresses.mqtt.is_empty() {
                    Vec::new()
                } else {
                    vec![MQTT_TOPIC]
                },
            };
            let node = Node::start(config, deps, plugins).await?;
            let core = node.core().clone();
            Ok(Arc::new(Self {
                kafka: KafkaServer::start(&core, catch_up.clone()),
                mqtt: MqttServer::start(&core),
                amqp: AmqpServer::start(&core),
                nsq: NsqServer::start(&core),
                rocketmq: RocketMqServer::start(&core),
                node,
                core,
                catch_up,
                metadata_url,
            }))
        })
    }

    /// Watches the bookie registry and replaces failed bookies in open ledgers. See [`Node::follow_bookies`].
    pub fn follow_bookies(&self, registry: &Registry, timeouts: AbsenceTimeouts) {
        self.node.follow_bookies(registry, timeouts);
    }

    /// The protocol-neutral core.
    #[must_use]
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// Starts the background tasks, and serves clients on the bound listeners.
    pub fn serve(&self, mut listeners: Listeners, limits: ConnectionLimits) {
        let core = &self.core;
        let tasks = self.core.tasks();
        let limiters = PortLimiters::new(limits);
        let (link_port, link) = listeners.link.take().unzip();
        let pulsar =
            PulsarServer::new(core.clone(), limiters.pulsar.clone(), self.catch_up.clone(), link.clone());
        let http =
            HttpServer::new(self.node.clone(), &self.metadata_url, limiters.clone(), self.amqp.clone());
        if let Some((port, link)) = link_port.zip(link) {
            let streams = LinkStreams {
                link: link.clone(),
                limiter: limiters.pulsar.clone(),
                clock: core.clock().clone(),
            };
            core.rpc().transport.get_or_init(|| Box::new(streams.clone()));
            QuotaExchange::start(&self.node);
            let handler = Arc::new(LinkHandler { core: core.clone(), streams, pulsar: pulsar.clone() });
            geminga_broker_rpc::serve(&link, port, handler, limits.http, core.clock().clone(), tasks);
        }
        let acceptor = listeners.tls.as_ref().map(|(_, acceptor)| acceptor.clone());
        let tls = Arc::new(OptionalTls::new(acceptor, listeners.plain.is_none()));
        for ports in std::mem::take(&mut listeners.optional) {
            self.serve_optional(ports, &tls, &limiters.pulsar, &http);
        }
        let isolation = core.isolation();
        let limiter = limiters.pulsar.clone();
        let stop = tasks.token();
        tasks.spawn("isolation", OnFailure::StopProcess, async move {
            stop.run_until_cancelled(refuse_while_isolated(isolation, &limiter)).await;
        });
        self.node.start_maintenance();
        stuck_entries::start(&self.node);
        let (pulsar_ports, http_ports) = listeners.by_protocol();
        tasks.spawn("pulsar listener", OnFailure::StopProcess, pulsar.serve(pulsar_ports));
        tasks.spawn("http listener", OnFailure::StopProcess, http.serve(http_ports, tasks.token()));
    }

    fn serve_optional(
        &self,
        mut ports: ProtocolPorts,
        tls: &Arc<OptionalTls>,
        limiter: &Arc<ConnectionLimiter>,
        http: &HttpServer,
    ) {
        let sockets = ports.take_listeners(tls.acceptor.as_ref());
        let named = ports.take_named(tls.acceptor.as_ref());
        let ProtocolPorts { protocol, endpoints, namespace, .. } = ports;
        let server = match protocol {
            Protocol::Kafka => {
                let changes = Box::new(RestTopicChanges(http.topic_calls()));
                let listeners = KafkaListeners { sockets, endpoints, named, namespace };
                let serve = self.kafka.clone().serve(listeners, limiter.clone(), changes);
                self.core.tasks().spawn("kafka listener", OnFailure::StopProcess, serve);
                return;
            }
            Protocol::Registry => {
                if !sockets.is_empty() {
                    let serve = http.serve_registry(sockets, namespace, self.core.tasks().token());
                    self.core.tasks().spawn("registry listener", OnFailure::StopProcess, serve);
                }
                return;
            }
            Protocol::Mqtt => Server::Mqtt(self.mqtt.clone()),
            Protocol::Amqp => {
                self.amqp.set_default_namespace(&namespace);
                Server::Amqp(self.amqp.clone())
            }
            Protocol::Nsq => Server::Nsq(self.nsq.clone()),
            Protocol::NsqHttp => {
                Server::NsqHttp(self.nsq.clone(), Arc::new(RestTopicChanges(http.topic_calls())))
            }
            Protocol::RocketMq => {
                Server::RocketMq(self.rocketmq.clone(), Arc::new(RestTopicChanges(http.topic_calls())))
            }
        };
        for listener in sockets {
            let port = Port {
                core: self.core.clone(),
                server: server.clone(),
                listener,
                tls: tls.clone(),
                namespace: namespace.clone(),
            };
            let name = protocol.name();
            self.core.tasks().spawn(
                format!("{name} listener"),
                OnFailure::StopProcess,
                port.run(name, limiter.clone()),
            );
        }
    }

    /// Waits, after [`Self::serve`], until other brokers can direct Kafka clients to this one.
    pub async fn announced(&self) {
        if !self.core.addresses().kafka.is_empty() {
            self.kafka.announced().await;
        }
    }

    /// Waits until an administrator asks this broker to shut down.
    pub async fn shutdown_requested(&self) {
        self.core.shutdown_requested().await;
    }

    /// Hands the bundles over, then unloads the remaining topics for at most `limit`. See [`Node::drain`].
    pub async fn drain(&self, limit: Duration) -> bool {
        self.node.drain(limit).await
    }
}

/// Closes the clients of all protocols while the broker is isolated, so that they try another. HTTP has its own
/// limiter, and keeps serving health checks and metrics.
async fn refuse_while_isolated(mut isolation: watch::Receiver<bool>, limiter: &ConnectionLimiter) {
    while isolation.changed().await.is_ok() {
        if *isolation.borrow_and_update() { limiter.suspend() } else { limiter.resume() }
    }
}
