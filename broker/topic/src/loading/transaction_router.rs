//! Delivers the requests of transactions to the topic's task, on this broker or on the topic's owner.

use super::topics::Topics;
use crate::handle::TopicHandle;
use crate::slow_store::{self, EXTENDED_MAX};
use futures::future::BoxFuture;
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_rpc::{Call, Kind, Rpc, Service, encode_answer, retry};
use geminga_broker_rules::transaction::{
    Answer, BufferRequest, Request, Response, TransactionError, Transport,
};
use geminga_broker_rules::{Bounds, TopicError};
use geminga_common::names::TopicName;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How long a request is repeated. Clients wait 30 s by default.
const RETRY_FOR: Duration = Duration::from_secs(20);
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// A request for another broker, which does not forward it again.
#[derive(Serialize, Deserialize)]
struct Forwarded(TopicName, Request);

impl Call for Forwarded {
    const KIND: Kind = Kind::Transaction;

    fn service(&self) -> Service {
        if matches!(self.1, Request::Coordinator(_)) { Service::Coordinators } else { Service::Transactions }
    }
}

/// Delivers requests about transactions to the owners of topics.
pub struct TransactionRouter {
    topics: Weak<Topics>,
    rpc: Arc<Rpc>,
}

fn unavailable(error: impl ToString) -> TransactionError {
    TransactionError::Unavailable(error.to_string())
}

impl TransactionRouter {
    pub(crate) fn install(topics: &Arc<Topics>, rpc: &Arc<Rpc>) {
        let router = Self { topics: Arc::downgrade(topics), rpc: rpc.clone() };
        topics.context.transaction_transport.get_or_init(|| Box::new(router));
        rpc.describe::<Answer>();
        rpc.serve_calls(topics, |topics, Forwarded(topic, request), _| async move {
            let answer = match topics.bundles.namespaces.check_load(&topic) {
                // The sender has passed this check, so this broker has not yet seen a new namespace or partition count.
                Err(_) => Err(unavailable(TopicError::NotReady)),
                Ok(_) => deliver(&topics, &topic, request).await.map_err(classify),
            };
            Some(encode_answer(&answer, &[]))
        });
    }

    async fn forward(&self, owner: &Member, request: &Forwarded) -> Answer {
        let answer = async {
            let address = self.rpc.address_of(&owner.id)?;
            let call = self.rpc.ask(&address, request, EXTENDED_MAX);
            slow_store::forwarded(&self.rpc, &address, LINK_TIMEOUT, call).await
        };
        answer.await.map_err(|error| unavailable(format!("cannot reach broker {}: {error}", owner.id)))?
    }
}

impl Transport for TransactionRouter {
    fn send(&self, topic: TopicName, request: Request) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let topics = self.topics.upgrade().ok_or_else(|| unavailable(TopicError::NotReady))?;
            let context = &topics.context;
            let request = Forwarded(topic, request);
            let deadline = context.clock.mono() + RETRY_FOR;
            let has_time = || !context.draining.is_cancelled() && context.clock.mono() < deadline;
            let attempt = || async {
                match deliver(&topics, &request.0, request.1.clone()).await {
                    Err(TopicError::NotOwner(owner)) => Box::pin(self.forward(&owner, &request)).await,
                    result => result.map_err(classify),
                }
            };
            retry(|error| matches!(error, TransactionError::Unavailable(_)) && has_time(), attempt).await
        })
    }
}

async fn deliver(topics: &Arc<Topics>, name: &TopicName, request: Request) -> Result<Response, TopicError> {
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
pub async fn coordinator_count(topics: &Topics) -> Result<u32, TopicError> {
    let count = topics.bundles.namespaces.partition_metadata(&COORDINATOR_TOPIC, true).await;
    count.map_err(|error| TopicError::namespace(&COORDINATOR_TOPIC, error))
}

/// Converts a topic's error for the caller of a transaction.
pub fn classify(error: TopicError) -> TransactionError {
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
