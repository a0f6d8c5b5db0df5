//! The dependencies of a TCP or HTTP connection.

use crate::metrics::Metrics;
use crate::names::Name;
use crate::nodes::Nodes;
use geminga_broker_gateway::{Core, Session, Topic};
use geminga_common::connections::ConnectionPermit;
use geminga_common::log_limit::LogLimiter;
use geminga_common::metrics::{self, Labels, Registration};
use geminga_common::names::NamespaceName;
use std::sync::Arc;

/// The state that all connections share.
pub(crate) struct Shared {
    pub(crate) core: Arc<Core>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) metrics: Arc<Metrics>,
    /// In seconds since 1970.
    pub(crate) start_time: u64,
    pub(crate) tls_failure_log: LogLimiter,
    _registration: Option<Registration>,
}

impl Shared {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        let metrics = Arc::<Metrics>::default();
        let addresses = core.addresses();
        let counters = metrics.clone();
        let labels = Labels::cluster(&core.config().cluster);
        let has_port = !addresses.nsq.is_empty() || !addresses.nsq_http.is_empty();
        Self {
            core: core.clone(),
            nodes: Nodes::start(core),
            metrics,
            start_time: core.clock().wall_ms() / 1000,
            tls_failure_log: LogLimiter::default(),
            _registration: has_port.then(|| metrics::register(move |page| counters.add_to(page, &labels))),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) shared: &'a Shared,
    /// The client's address.
    pub(crate) address: &'a str,
    pub(crate) permit: &'a ConnectionPermit,
    pub(crate) namespace: &'a NamespaceName,
}

impl<'a> Context<'a> {
    pub(crate) fn core(self) -> &'a Arc<Core> {
        &self.shared.core
    }

    pub(crate) fn requires_authentication(self) -> bool {
        self.core().access_changes().is_some()
    }

    /// Lists the connection for administrators.
    pub(crate) fn identify(self, session: &Session, software: &str) {
        let listed = self.permit.connection();
        listed.set_software(software);
        listed.add_namespace(self.namespace);
        listed.identify("nsq", &session.principal().role());
    }

    pub(crate) fn topic(self, session: &Session, name: &Name) -> Topic {
        session.topic(&name.topic(self.namespace))
    }
}
