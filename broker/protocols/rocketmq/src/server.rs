//! The entry point for the broker.

use crate::calls::CheckBack;
use crate::client::Deps;
use crate::connection::Connection;
use crate::grpc::Budgets;
use crate::half::{HalfMessages, HalfSweeper};
use crate::metrics::Metrics;
use futures::future::BoxFuture;
use geminga_broker_core::Core;
use geminga_broker_lease::Leases;
use geminga_common::budget::Budget;
use geminga_common::connections::ConnectionPermit;
use geminga_common::metrics::{self, Labels, Registration};
use geminga_common::names::NamespaceName;
use geminga_common::tls::Stream;
use std::net::SocketAddr;
use std::sync::Arc;

/// The most bytes of requests and responses on one connection, unless two of the largest messages need more.
const CONNECTION_BYTES: u64 = 64 << 20;
/// The broker's budget, as a multiple of a connection's.
const BROKER_FACTOR: u64 = 4;

/// Serves clients of RocketMQ 5. Cheap to clone.
#[derive(Clone)]
pub struct RocketMqServer {
    pub(crate) deps: Arc<Deps>,
    pub(crate) check_back: Arc<CheckBack>,
    budget: Budget,
    _sweeper: Arc<HalfSweeper>,
    _metrics: Option<Arc<Registration>>,
}

impl RocketMqServer {
    /// Lets this broker coordinate half messages, which every broker must do even without a RocketMQ port.
    #[must_use]
    pub fn start(core: &Arc<Core>, leases: &Arc<Leases>) -> Self {
        let metrics = Arc::<Metrics>::default();
        let registration = (!core.addresses().rocketmq.is_empty()).then(|| {
            let (counters, labels) = (metrics.clone(), Labels::cluster(&core.config().cluster));
            Arc::new(metrics::register(move |page| counters.add_to(page, &labels)))
        });
        let half_messages = HalfMessages::start(core, leases.client("broker", "rocketmq"), metrics.clone());
        let sweeper = Arc::new(HalfSweeper(half_messages.clone()));
        core.catalog().incarnations().register(Arc::<HalfSweeper>::downgrade(&sweeper));
        let deps = Arc::new(Deps {
            core: core.clone(),
            leases: leases.clone(),
            half_messages,
            metrics,
            dead_letter_log: Default::default(),
            oversized_log: Default::default(),
        });
        let budget =
            Budget::new(BROKER_FACTOR * CONNECTION_BYTES.max(2 * core.config().max_message() as u64));
        Self {
            check_back: CheckBack::new(deps.clone()),
            deps,
            budget,
            _sweeper: sweeper,
            _metrics: registration,
        }
    }

    /// Serves one connection until it ends. Dropping the future counts as a lost connection.
    pub fn serve<'a>(
        &'a self,
        stream: Stream,
        address: SocketAddr,
        permit: &'a ConnectionPermit,
        namespace: &'a NamespaceName,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _counted = self.deps.metrics.connections.clone();
            let connection = Connection {
                deps: &self.deps,
                check_back: &self.check_back,
                budgets: Budgets {
                    connection: Budget::new(self.budget.limit() / BROKER_FACTOR),
                    broker: self.budget.clone(),
                },
                peer: self.deps.leases.client(&address.to_string(), "rocketmq"),
                certificate: stream.peer_certificate(),
                namespace,
            };
            Box::pin(connection.serve(stream, permit)).await;
        })
    }
}
