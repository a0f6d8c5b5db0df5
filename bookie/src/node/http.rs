//! A bookie's HTTP port: `/metrics`, `/health` and `/ready`.
//!
//! The port belongs to the process, not to a [`Node`]. It answers while the node waits for etcd or replays
//! its journal, and keeps its address when the node restarts inside the process.

use super::Node;
use super::liveness::LeaseStatus;
use crate::{Bookie, Health, add_metrics};
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use axum::routing::get;
use futures::future::BoxFuture;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::record::NodeState;
use geminga_common::clock::Clock;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::error::Code;
use geminga_common::http;
use geminga_common::listener::Listener;
use geminga_common::metrics::{self, Labels, Page};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// The parts of a running node that the endpoints read.
pub(super) struct Probe {
    pub(super) bookie: Bookie,
    pub(super) registry: Registry,
    pub(super) lease: LeaseStatus,
}

/// Finds out whether the running brokers reach this bookie.
pub type BrokerCheck = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// An error code and the reason for a 503.
type Problem = (Code, &'static str);

const STARTING: Problem = (
    Code::SERVICE_NOT_READY,
    "the bookie is opening its store or waiting for the metadata store; see its log",
);
const UNREACHED: Problem =
    (Code::SERVICE_NOT_READY, "not all brokers are known to reach this bookie; see `geminga admin doctor`");
const FAILED: Problem = (Code::DISK_FAILED, "the store has failed; see the bookie's log");

/// The inputs of the readiness check.
#[derive(Clone, Copy)]
struct Condition {
    health: Health,
    stopping: bool,
    holds_lease: bool,
    /// The bookie's state, such as Draining, according to its record in the metadata store.
    state: Option<NodeState>,
    disk_full: bool,
}

impl Condition {
    fn of(Probe { bookie, registry, lease }: &Probe) -> Self {
        let health = *bookie.health().borrow();
        let view = registry.view();
        let state = view.bookies.get(bookie.id()).and_then(|known| Some(known.record.as_ref()?.state));
        Self {
            health,
            stopping: lease.is_ending(),
            holds_lease: lease.is_held(),
            state,
            disk_full: bookie.full(),
        }
    }

    fn readiness(self) -> Result<(), Problem> {
        Err(match self {
            Self { health: Health::Failed, .. } => FAILED,
            Self { stopping: true, .. } => (Code::SHUTTING_DOWN, "the bookie is shutting down"),
            Self { health: Health::DataLoss, .. } => {
                (Code::DATA_LOSS, "the store has lost data and accepts no writes until it is repaired")
            }
            Self { holds_lease: false, .. } | Self { state: None, .. } => {
                (Code::METADATA_UNAVAILABLE, "the bookie is not registered in the metadata store; check etcd")
            }
            Self { disk_full: true, .. } => (Code::DISK_FULL, "the disk is full; free some space"),
            Self { state: Some(NodeState::ReadWrite), .. } => return Ok(()),
            Self { .. } => (Code::SERVICE_NOT_READY, "the bookie's registered state is not read-write"),
        })
    }
}

/// A handle to the running HTTP server. Cheap to clone.
#[derive(Clone)]
pub struct HttpServer(Arc<Shared>);

struct Shared {
    labels: Labels,
    limiter: Arc<ConnectionLimiter>,
    /// The running node that the endpoints report on. The reference is weak, because a store that is still
    /// referenced keeps its directory locked, and the node could not restart.
    probe: Mutex<Weak<Probe>>,
    broker_check: Mutex<Option<BrokerCheck>>,
    /// The port needs no login, so its requests read the metadata store one at a time.
    checking: tokio::sync::Mutex<()>,
}

impl HttpServer {
    /// Serves on `listeners`, with at most `max_connections` in total, until `tasks` stop.
    #[must_use]
    pub fn start(
        listeners: Vec<Listener>,
        cluster: &str,
        max_connections: usize,
        clock: Arc<dyn Clock>,
        tasks: &TaskGroup,
    ) -> Self {
        let limiter = ConnectionLimiter::new("http", max_connections);
        let shared = Shared {
            labels: Labels::cluster(cluster),
            limiter: limiter.clone(),
            probe: Mutex::default(),
            broker_check: Mutex::default(),
            checking: Default::default(),
        };
        let server = Self(Arc::new(shared));
        let router = Router::new()
            .route("/metrics", get(scrape))
            // Brokers serve `/metrics/` with a trailing slash. Accept it too, so that one Prometheus scrape
            // configuration fits brokers and bookies.
            .route("/metrics/", get(scrape))
            .route("/health", get(health))
            .route("/ready", get(ready))
            .with_state(server.clone());
        for listener in listeners {
            let limiter = limiter.clone();
            let clock = clock.clone();
            let router = router.clone();
            let serving = http::serve(listener, limiter, clock, router, http::HEAD_TIMEOUT, tasks.token());
            tasks.spawn("bookie-http", OnFailure::StopProcess, serving);
        }
        server
    }

    /// Makes the endpoints report on `node` until that node is dropped.
    pub fn attach(&self, node: &Node, broker_check: BrokerCheck) {
        *self.0.broker_check.lock() = Some(broker_check);
        *self.0.probe.lock() = Arc::downgrade(&node.probe);
    }

    fn probe(&self) -> Option<Arc<Probe>> {
        self.0.probe.lock().upgrade()
    }
}

async fn scrape(State(server): State<HttpServer>) -> impl IntoResponse {
    let mut page = Page::default();
    let labels = &server.0.labels;
    if let Some(probe) = server.probe() {
        add_metrics(&mut page, labels, &probe.bookie);
    }
    metrics::add_connections(&mut page, labels, &server.0.limiter);
    metrics::add_process(&mut page, labels);
    metrics::add_registered(&mut page);
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], page.encode())
}

/// Handles `/health`. It fails only after a disk write or sync has failed, because a restart helps with none
/// of the other reasons for not being ready.
async fn health(State(server): State<HttpServer>) -> impl IntoResponse {
    let failed = server.probe().is_some_and(|probe| probe.bookie.failed());
    respond(if failed { Err(FAILED) } else { Ok(()) })
}

/// Handles `/ready`, and `/ready?brokers=true`, which also requires that the running brokers reach this bookie.
async fn ready(State(server): State<HttpServer>, uri: Uri) -> impl IntoResponse {
    let outcome = server.probe().map_or(Err(STARTING), |probe| Condition::of(&probe).readiness());
    let asks_brokers = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "brokers=true"));
    let check = server.0.broker_check.lock().clone().filter(|_| asks_brokers && outcome.is_ok());
    let Some(is_reached) = check else { return respond(outcome) };
    let _turn = server.0.checking.lock().await;
    respond(if is_reached().await { Ok(()) } else { Err(UNREACHED) })
}

fn respond(outcome: Result<(), Problem>) -> (StatusCode, String) {
    match outcome {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err((code, reason)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{code}: {reason}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_for_not_being_ready_has_its_code() {
        let state = Some(NodeState::ReadWrite);
        let ready = Condition {
            health: Health::Serving,
            stopping: false,
            holds_lease: true,
            state,
            disk_full: false,
        };
        assert_eq!(ready.readiness(), Ok(()));
        for (condition, code) in [
            (Condition { health: Health::Failed, ..ready }, Code::DISK_FAILED),
            (Condition { health: Health::DataLoss, ..ready }, Code::DATA_LOSS),
            (Condition { stopping: true, ..ready }, Code::SHUTTING_DOWN),
            (Condition { holds_lease: false, ..ready }, Code::METADATA_UNAVAILABLE),
            (Condition { state: None, ..ready }, Code::METADATA_UNAVAILABLE),
            (Condition { state: Some(NodeState::Draining), ..ready }, Code::SERVICE_NOT_READY),
            (Condition { disk_full: true, ..ready }, Code::DISK_FULL),
        ] {
            assert_eq!(condition.readiness().unwrap_err().0, code);
        }
    }
}
