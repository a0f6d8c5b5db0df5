//! The connections of one tenant to one cluster, and topic lookups through them. Tenants do not share
//! connections, because a broker enforces a publish rate by pausing the whole connection.

use super::connection::{Connection, expected, refusal};
use geminga_broker_catalog::clusters::{Endpoint, addresses};
use geminga_broker_rules::replication::{Stall, StallCause};
use geminga_broker_topic::replicator::FeedBudget;
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::TopicName;
use geminga_common::tasks::TaskGroup;
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_lookup_topic_response::LookupType;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

const REDIRECTS_MAX: usize = 20;
/// A failed attempt to connect also answers the requests of this much time, so that many topics dial only once.
const FAILURE_LIFETIME: Duration = Duration::from_millis(500);
/// The most topics that are being created in the other cluster at once.
const CREATIONS_MAX: usize = 8;

#[derive(Default)]
struct Slot {
    connection: Weak<Connection>,
    failure: Option<(Instant, Stall)>,
}

pub(super) struct Pool {
    pub(super) endpoint: Endpoint,
    pub(super) budget: FeedBudget,
    pub(super) creations: Semaphore,
    pub(super) warnings: LogLimiter,
    tasks: TaskGroup,
    /// The index of the service address that worked last.
    preferred: AtomicUsize,
    /// By the address that is dialled, and the broker behind it if that is a proxy.
    slots: Mutex<HashMap<(String, Option<String>), Arc<tokio::sync::Mutex<Slot>>>>,
}

impl Pool {
    pub(super) fn new(endpoint: Endpoint, tasks: TaskGroup) -> Self {
        Self {
            endpoint,
            budget: FeedBudget::default(),
            creations: Semaphore::new(CREATIONS_MAX),
            warnings: LogLimiter::default(),
            tasks,
            preferred: AtomicUsize::new(0),
            slots: Mutex::default(),
        }
    }

    async fn connect(&self, address: &str, broker: Option<&str>) -> Result<Arc<Connection>, Stall> {
        let slot =
            self.slots.lock().entry((address.to_owned(), broker.map(str::to_owned))).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.connection.upgrade().filter(|connection| connection.is_open()) {
            return Ok(connection);
        }
        if let Some((_, stall)) = slot.failure.as_ref().filter(|(at, _)| at.elapsed() < FAILURE_LIFETIME) {
            return Err(stall.clone());
        }
        let opened = Connection::open(&self.endpoint, address, broker, &self.tasks).await.map(Arc::new);
        match &opened {
            Ok(connection) => slot.connection = Arc::downgrade(connection),
            Err(stall) => slot.failure = Some((Instant::now(), stall.clone())),
        }
        opened
    }

    /// A connection to any address of the service URL.
    pub(super) async fn service(&self) -> Result<Arc<Connection>, Stall> {
        let all = &self.endpoint.brokers;
        let first = self.preferred.load(Relaxed);
        let mut index = first;
        loop {
            let result = self.connect(&all[index], None).await;
            let next = (index + 1) % all.len();
            if result.is_ok() || next == first {
                self.preferred.store(index, Relaxed);
                return result;
            }
            index = next;
        }
    }

    /// A connection to the broker that serves a topic.
    pub(super) async fn owner(
        &self,
        service: &Arc<Connection>,
        topic: &TopicName,
    ) -> Result<Arc<Connection>, Stall> {
        let mut connection = service.clone();
        let mut authoritative = None;
        for _ in 0..REDIRECTS_MAX {
            let response = connection.request(Type::Lookup, |c, request_id| {
                c.lookup_topic = Some(Box::new(wire::CommandLookupTopic {
                    topic: topic.to_string(),
                    request_id,
                    authoritative,
                    advertised_listener_name: self.endpoint.listener.clone(),
                    ..Default::default()
                }));
            });
            let found = expected(response.await?.lookup_topic_response)?;
            if found.response() == LookupType::Failed {
                return Err(refusal(found.error(), found.message()));
            }
            let broker = self.broker_address(&found)?;
            connection = if found.proxy_through_service_url() && broker != service.address() {
                self.connect(service.address(), Some(&broker)).await?
            } else {
                self.connect(&broker, None).await?
            };
            if found.response() == LookupType::Connect {
                return Ok(connection);
            }
            authoritative = found.authoritative;
        }
        Err(StallCause::Refused.with(format!("the lookup was redirected {REDIRECTS_MAX} times")))
    }

    /// A replicator that uses TLS never dials a plain port. Behind a proxy, the URL only names the broker, and its
    /// scheme is that of the proxy's own connection.
    fn broker_address(&self, found: &wire::CommandLookupTopicResponse) -> Result<String, Stall> {
        let mut urls = [found.broker_service_url(), found.broker_service_url_tls()];
        let mut schemes = [("pulsar", 6650), ("pulsar+ssl", 6651)];
        if self.endpoint.tls.is_some() {
            urls.reverse();
            schemes.reverse();
        }
        let usable = if found.proxy_through_service_url() { 2 } else { 1 };
        let parse = |url: &str| {
            schemes[..usable].iter().find_map(|(scheme, port)| addresses(url, scheme, *port)?.pop())
        };
        urls.into_iter().find_map(parse).ok_or_else(|| {
            StallCause::Unreachable.with(format!("the topic's broker advertises no {}:// URL", schemes[0].0))
        })
    }
}
