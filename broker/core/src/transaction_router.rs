//! Delivers the requests of transactions to the topic's task, on this broker or on the topic's owner.

use crate::error::TopicError;
use crate::topic::{Bounds, TopicHandle};
use crate::topics::Topics;
use crate::transaction::{Answer, BufferRequest, Request, Response, TransactionError, Transport};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_cluster::ownership::Member;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TopicName;
use geminga_common::retry::Backoff;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The first byte of these requests on the link between brokers. No other control request starts with it.
pub(crate) const LINK_PREFIX: &[u8] = b"T";
/// How long a request is repeated. Clients wait 30 s by default.
const RETRY_FOR: Duration = Duration::from_secs(20);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// The most requests of one kind that are in flight to one broker. Each takes a connection.
const IN_FLIGHT_MAX: usize = 32;

pub(crate) struct TransactionRouter {
    topics: Weak<Topics>,
    /// Permits by broker and by whether the request is for a coordinator. Coordinators wait for topics, so
    /// shared permits could deadlock.
    permits: Mutex<HashMap<(String, bool), Arc<Semaphore>>>,
}

fn unavailable(error: impl ToString) -> TransactionError {
    TransactionError::Unavailable(error.to_string())
}

impl TransactionRouter {
    pub(crate) fn install(topics: &Arc<Topics>) {
        let router = Self { topics: Arc::downgrade(topics), permits: Mutex::default() };
        topics.context.transaction_transport.get_or_init(|| Box::new(router));
    }

    fn permits(&self, owner: &Member, request: &Request) -> Arc<Semaphore> {
        let mut permits = self.permits.lock();
        permits.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        let key = (owner.id.clone(), matches!(request, Request::Coordinator(_)));
        permits.entry(key).or_insert_with(|| Arc::new(Semaphore::new(IN_FLIGHT_MAX))).clone()
    }

    async fn forward(&self, topics: &Topics, owner: &Member, topic: &TopicName, request: &Request) -> Answer {
        let unreachable =
            |why: &dyn std::fmt::Display| unavailable(format!("cannot reach broker {}: {why}", owner.id));
        let permits = self.permits(owner, request);
        let _permit = tokio::time::timeout(LINK_TIMEOUT, permits.acquire())
            .await
            .map_err(|error| unreachable(&error))?;
        let route =
            topics.bundles.assigner.as_ref().and_then(|it| Some((&it.link, it.peers.get(&owner.id)?)));
        let (link, peer) = route.ok_or_else(|| unreachable(&"it is not registered"))?;
        let mut bytes = LINK_PREFIX.to_vec();
        serde_json::to_writer(&mut bytes, &(topic, request)).map_err(unavailable)?;
        let response =
            link.call(&peer.link, bytes.into(), LINK_TIMEOUT).await.map_err(|error| unreachable(&error))?;
        serde_json::from_slice(&response).map_err(|error| unreachable(&error))?
    }
}

impl Transport for TransactionRouter {
    fn send(&self, topic: TopicName, request: Request) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let topics = self.topics.upgrade().ok_or_else(|| unavailable(TopicError::NotReady))?;
            let context = &topics.context;
            let (deadline, mut retries) = (context.clock.mono() + RETRY_FOR, BACKOFF.start());
            loop {
                let answer = match deliver(&topics, &topic, request.clone()).await {
                    Err(TopicError::NotOwner(owner)) => {
                        Box::pin(self.forward(&topics, &owner, &topic, &request)).await
                    }
                    result => result.map_err(classify),
                };
                let is_final = !matches!(answer, Err(TransactionError::Unavailable(_)));
                if is_final || context.draining.is_cancelled() || context.clock.mono() >= deadline {
                    return answer;
                }
                tokio::time::sleep(retries.next_delay()).await;
            }
        })
    }
}

/// Answers a request of another broker, without its prefix. It is not forwarded again.
pub(crate) async fn handle_forwarded(topics: &Arc<Topics>, request: &[u8]) -> Bytes {
    let answer = match serde_json::from_slice(request) {
        // The sender has passed this check, so this broker has not yet seen a new namespace or partition count.
        Ok((topic, _)) if topics.bundles.namespaces.check_load(&topic).is_err() => {
            Err(unavailable(TopicError::NotReady))
        }
        Ok((topic, request)) => deliver(topics, &topic, request).await.map_err(classify),
        Err(error) => Err(unavailable(error)),
    };
    serde_json::to_vec(&answer).expect("all maps in answers have string keys").into()
}

async fn deliver(topics: &Arc<Topics>, name: &TopicName, request: Request) -> Result<Response, TopicError> {
    topics.context.level.require(Level::TRANSACTIONS, "a transaction").await?;
    if matches!(request, Request::Bounds)
        && let Some(bounds) = idle_bounds(topics, name)
    {
        return Ok(Response::Bounds(bounds));
    }
    let topic = match topics.get(name).filter(|topic| !topic.usage.is_released()) {
        Some(topic) => topic,
        None => Box::pin(load(topics, name, &request)).await?,
    };
    topic.transaction(request).await
}

/// The bounds of a topic that this broker has unloaded for being idle. Measuring a group's lag must not load it.
fn idle_bounds(topics: &Topics, name: &TopicName) -> Option<Bounds> {
    let grant = topics.bundles.ownership.held(&topics.bundles.bundle_of(name).ok()?)?;
    let (first, end) = topics.context.unloaded.settled(name, grant.epoch)?.indexes;
    Some(Bounds { first, stable: end, end })
}

async fn load(topics: &Arc<Topics>, name: &TopicName, request: &Request) -> Result<TopicHandle, TopicError> {
    if let Some(index) = name.partition_index().filter(|_| name.base() == *COORDINATOR_TOPIC) {
        if index >= coordinator_count(topics).await? {
            return Err(TransactionError::NoCoordinator(index.into()).into());
        }
        // This broker's cache may not have the new partition count yet.
        topics.bundles.namespaces.check_load(name).map_err(|_| TopicError::NotReady)?;
        return topics.open(name, true).await;
    }
    match request {
        // A lazy producer enrols a partition before it connects to it.
        Request::Buffer(BufferRequest::Enrol { writes: true, .. }) => topics.open_or_auto_create(name).await,
        Request::Bounds => topics.visit(name, false).await,
        _ => topics.open(name, false).await,
    }
}

/// The number of coordinators. The first call creates their topic.
pub(crate) async fn coordinator_count(topics: &Topics) -> Result<u32, TopicError> {
    let count = topics.bundles.namespaces.partition_metadata(&COORDINATOR_TOPIC, true).await;
    count.map_err(|error| TopicError::namespace(&COORDINATOR_TOPIC, error))
}

pub(crate) fn classify(error: TopicError) -> TransactionError {
    match error {
        TopicError::Transaction(error) => error,
        // A load is not allowed if the name contradicts the partition count.
        TopicError::NotFound(_)
        | TopicError::NamespaceNotFound(_)
        | TopicError::SubscriptionNotFound(_)
        | TopicError::NotAllowed(_) => TransactionError::Missing(error.to_string()),
        TopicError::Precondition(_) | TopicError::TenantLimit(_) => {
            TransactionError::NotAllowed(error.to_string())
        }
        error => unavailable(error),
    }
}
