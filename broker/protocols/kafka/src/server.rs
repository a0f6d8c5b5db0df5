//! Starts the coordinators, and accepts clients on the Kafka ports.

use crate::apis::APIS;
use crate::catalog::Catalog;
use crate::context::{Ports, Shared};
use crate::groups::Groups;
use crate::listeners::{Entrance, NamedListener};
use crate::metrics::Metrics;
use crate::mirror::Mirrors;
use crate::nodes::Nodes;
use crate::transactions::Transactions;
use crate::{connection, share};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_broker_gateway::topology::Endpoints;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::listener::Listener;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use geminga_common::tls::Stream;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A broker's bound Kafka ports.
pub struct KafkaListeners {
    /// The ports, with or without TLS.
    pub sockets: Vec<Listener>,
    /// The addresses under which clients reach them.
    pub endpoints: Endpoints,
    /// Further ports, with their own addresses.
    pub named: Vec<(NamedListener, Listener)>,
    /// The namespace of clients that name none.
    pub namespace: NamespaceName,
}

/// Serves clients of the Kafka protocol. Cheap to clone.
#[derive(Clone)]
pub struct KafkaServer {
    pub(crate) shared: Arc<Shared>,
    announced: CancellationToken,
}

impl KafkaServer {
    /// Installs the group and transaction coordinators, which every broker needs even without a Kafka port.
    #[must_use]
    pub fn start(core: &Arc<Core>, background: LowPriorityPool) -> Self {
        share::offsets::serve(core);
        let catalog = Arc::new(Catalog::new(core.clone()));
        let groups = Groups::start(core, catalog.clone());
        let transactions = Transactions::start(core, groups.clone());
        Self {
            shared: Arc::new(Shared { core: core.clone(), catalog, groups, transactions, background }),
            announced: CancellationToken::new(),
        }
    }

    /// Waits until [`Self::serve`] has announced the ports.
    pub async fn announced(&self) {
        self.announced.cancelled().await;
    }

    /// Announces the ports to the other brokers, and accepts clients until the broker's tasks are stopped.
    pub fn serve(
        self,
        listeners: KafkaListeners,
        limiter: Arc<ConnectionLimiter>,
        topic_changes: Box<dyn TopicChanges>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let core = &self.shared.core;
            let KafkaListeners { sockets, endpoints, named, namespace } = listeners;
            let serve = async {
                let (named, named_sockets): (Vec<_>, Vec<_>) = named.into_iter().unzip();
                let ports = self.ports(endpoints, &named, namespace, topic_changes).await;
                let _relayed = connection::serve_relays(self.shared.clone(), ports.clone());
                let _registration = ports.metrics.register(&core.config().cluster);
                let _mirrors = Mirrors::start(self.shared.clone(), ports.clone());
                self.announced.cancel();
                let named = named.into_iter().map(|it| Some(Arc::new(it))).zip(&named_sockets);
                let all = sockets.iter().map(|socket| (None, socket)).chain(named);
                let accepting: Vec<_> =
                    all.map(|(named, socket)| self.accept(named, socket, &limiter, &ports).boxed()).collect();
                futures::future::join_all(accepting).await;
            };
            core.tasks().token().run_until_cancelled(serve).await;
        })
    }

    pub(crate) async fn ports(
        &self,
        endpoints: Endpoints,
        named: &[NamedListener],
        namespace: NamespaceName,
        topic_changes: Box<dyn TopicChanges>,
    ) -> Arc<Ports> {
        let listeners = named.iter().map(|it| (it.name.clone(), it.advertised.clone())).collect();
        let nodes = Nodes::join(&self.shared.core, endpoints, listeners).await;
        let metrics = Metrics::new(APIS.iter().map(|api| api.key).collect());
        Arc::new(Ports {
            nodes,
            namespace,
            topic_changes,
            client_rates: Default::default(),
            share_groups: Default::default(),
            metrics,
        })
    }

    async fn accept(
        &self,
        named: Option<Arc<NamedListener>>,
        listener: &Listener,
        limiter: &Arc<ConnectionLimiter>,
        ports: &Arc<Ports>,
    ) {
        let core = &self.shared.core;
        loop {
            let (socket, address, permit) = limiter.accept(&listener.socket, &**core.clock()).await;
            let shared = self.shared.clone();
            let ports = ports.clone();
            let transport = listener.transport.clone();
            let named = named.clone();
            // A child token has its own lock, so connections do not contend when they poll it.
            let stop = core.tasks().token().child_token();
            core.tasks().spawn(format!("kafka connection {address}"), OnFailure::Log, async move {
                let serve = async {
                    // Boxed, so that the state of a TLS handshake does not enlarge every connection's task.
                    let opened = Box::pin(transport.open(socket, address, &**shared.core.clock())).await;
                    if let Some(stream) = opened {
                        let unnamed =
                            if matches!(stream, Stream::Tls(_)) { Entrance::Tls } else { Entrance::Plain };
                        let entrance = named.map_or(unnamed, Entrance::Named);
                        Box::pin(connection::serve((shared, ports), stream, entrance, address, &permit))
                            .await;
                    }
                };
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = permit.evicted() => {}
                    () = serve => {}
                }
            });
        }
    }
}
