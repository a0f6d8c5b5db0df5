//! The entry point for the broker.

use crate::calls::CheckBack;
use crate::client::Deps;
use crate::connection::Connection;
use crate::groups::Groups;
use crate::grpc::Budgets;
use crate::half::{HalfMessages, HalfSweeper};
use crate::login::Peer;
use crate::metrics::Metrics;
use crate::remoting;
use crate::timers::Timers;
use futures::future::BoxFuture;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_common::budget::Budget;
use geminga_common::connections::ConnectionPermit;
use geminga_common::metrics::{self, Counted, Labels, Registration};
use geminga_common::names::NamespaceName;
use geminga_common::tls::Stream;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

/// The most bytes of requests and responses on one connection, unless two of the largest messages need more.
const CONNECTION_BYTES: u64 = 64 << 20;
/// The broker's budget, as a multiple of a connection's.
const BROKER_FACTOR: u64 = 4;

/// Serves the gRPC and Remoting clients of RocketMQ. Cheap to clone.
#[derive(Clone)]
pub struct RocketMqServer {
    pub(crate) deps: Arc<Deps>,
    pub(crate) check_back: Arc<CheckBack>,
    budget: Budget,
    /// For the large frames of Remoting clients that are not authenticated yet.
    anonymous_budget: Budget,
    _groups: Arc<Groups>,
    _sweeper: Arc<HalfSweeper>,
    _metrics: Option<Arc<Registration>>,
}

impl RocketMqServer {
    /// Lets this broker coordinate half messages, timers and groups, which every broker must do even without a RocketMQ port.
    #[must_use]
    pub fn start(core: &Arc<Core>) -> Self {
        let metrics = Arc::<Metrics>::default();
        let registration = (!core.addresses().rocketmq.is_empty()).then(|| {
            let counters = metrics.clone();
            let labels = Labels::cluster(&core.config().cluster);
            Arc::new(metrics::register(move |page| counters.add_to(page, &labels)))
        });
        let half_messages = HalfMessages::start(core, core.client("broker", "rocketmq"), metrics.clone());
        let sweeper = Arc::new(HalfSweeper(half_messages.clone()));
        core.catalog().incarnations().register(Arc::<HalfSweeper>::downgrade(&sweeper));
        let deps = Arc::new(Deps {
            core: core.clone(),
            half_messages,
            timers: Timers::start(core),
            metrics,
            dead_letter_log: Default::default(),
            oversized_log: Default::default(),
            refusal_log: Default::default(),
            address: core
                .addresses()
                .rocketmq
                .first()
                .and_then(|url| Some(url.split_once("://")?.1.to_owned()))
                .unwrap_or_default(),
        });
        let budget =
            Budget::new(BROKER_FACTOR * CONNECTION_BYTES.max(2 * core.config().max_message() as u64));
        Self {
            check_back: CheckBack::new(deps.clone()),
            deps,
            anonymous_budget: Budget::new(budget.limit() / BROKER_FACTOR),
            budget,
            _groups: Groups::start(core),
            _sweeper: sweeper,
            _metrics: registration,
        }
    }

    /// Serves one connection, given its remote and local address, until it ends.
    /// Dropping the future counts as a lost connection.
    pub fn serve<'a>(
        &'a self,
        stream: Stream,
        [address, local]: [SocketAddr; 2],
        permit: &'a ConnectionPermit,
        namespace: &'a NamespaceName,
        topic_changes: &'a Arc<dyn TopicChanges>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _counted = Counted::new(&self.deps.metrics.connections);
            let peer = Peer {
                deps: self.deps.clone(),
                client: self.deps.core.client(&address.to_string(), "rocketmq"),
                listed: permit.connection().clone(),
                certificate: stream.peer_certificate(),
                namespace: namespace.clone(),
            };
            let budgets = Budgets {
                connection: Budget::new(self.budget.limit() / BROKER_FACTOR),
                broker: self.budget.clone(),
            };
            // This buffer holds only the first byte. Later reads bypass it.
            let mut stream = BufReader::with_capacity(1, stream);
            match timeout(self.deps.core.config().handshake_timeout(), stream.fill_buf()).await {
                // HTTP/2 starts with `PRI`. As a Remoting frame, that would have over a gigabyte.
                Ok(Ok(b"P")) => {
                    Box::pin(Connection { peer, check_back: &self.check_back, budgets }.serve(stream, permit))
                        .await
                }
                Ok(Ok(&[first])) => {
                    permit.connection().meter.received(&[first]);
                    let shared = remoting::Shared {
                        check_back: self.check_back.clone(),
                        budgets,
                        anonymous: self.anonymous_budget.clone(),
                        topic_changes: topic_changes.clone(),
                    };
                    Box::pin(remoting::serve(
                        peer,
                        shared,
                        [address, local],
                        first,
                        stream.into_inner(),
                        permit,
                    ))
                    .await;
                }
                _ => {}
            }
        })
    }
}
