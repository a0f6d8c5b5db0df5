//! A session's operations on transactions. They work on any broker, whichever hosts the coordinator.

use super::Session;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::{
    BufferRequest, CoordinatorRequest, Outcome, Participant, Request, Response, TransactionError,
    coordinator_topic,
};
use geminga_common::ids::TransactionId;
use geminga_common::names::TopicName;

/// The transactions of a session's role. Every authenticated role may open them.
pub struct Transactions<'a>(pub &'a Session);

impl Transactions<'_> {
    fn owner(&self) -> String {
        self.0.principal.role().to_string()
    }

    async fn ask(&self, coordinator: u64, request: CoordinatorRequest) -> Result<Response, TopicError> {
        self.0.check(Permission::Authenticated, &Resource::Cluster)?;
        let transport = self.0.core.topics.context.transactions();
        Ok(transport.send(coordinator_topic(coordinator)?, Request::Coordinator(request)).await?)
    }

    /// Checks that a coordinator exists, and loads it.
    pub async fn connect(&self, coordinator: u64) -> Result<(), TopicError> {
        self.ask(coordinator, CoordinatorRequest::Stats).await.map(drop)
    }

    /// Opens a transaction, which is aborted unless it ends within the timeout.
    pub async fn begin(&self, coordinator: u64, timeout_ms: u64) -> Result<TransactionId, TopicError> {
        let max = self.0.core.config().transaction_timeout_max_ms;
        if !(1..=max).contains(&timeout_ms) {
            let text = format!(
                "the transaction timeout is {timeout_ms} ms; use 1 to {max} (transaction_timeout_max_ms)"
            );
            return Err(TransactionError::NotAllowed(text).into());
        }
        match self.ask(coordinator, CoordinatorRequest::Begin { owner: self.owner(), timeout_ms }).await? {
            Response::Begun(id) => Ok(id),
            _ => Err(TopicError::NotReady),
        }
    }

    /// Allows a transaction to write to a topic or to acknowledge on a subscription.
    pub async fn add(&self, id: TransactionId, participant: Participant) -> Result<(), TopicError> {
        let topic = TopicName::parse(&participant.topic)
            .map_err(|error| TopicError::InvalidName(error.to_string()))?;
        match &participant.subscription {
            Some(name) => self.0.check_subscription(TopicOperation::Consume, &topic, name)?,
            None => self.0.check_topic(TopicOperation::Produce, &topic)?,
        }
        if !topic.is_persistent() {
            return Err(
                TransactionError::NotAllowed(format!("{topic} cannot take part in a transaction")).into()
            );
        }
        let enrol =
            BufferRequest::Enrol { id, owner: self.owner(), writes: participant.subscription.is_none() };
        self.ask(
            id.coordinator,
            CoordinatorRequest::Add { number: id.number, owner: self.owner(), participant },
        )
        .await?;
        self.0.core.topics.context.transactions().send(topic, Request::Buffer(enrol)).await?;
        Ok(())
    }

    /// Commits or aborts a transaction, and returns once all of its topics have stored the outcome.
    pub async fn end(&self, id: TransactionId, outcome: Outcome) -> Result<(), TopicError> {
        let request = CoordinatorRequest::End { number: id.number, owner: Some(self.owner()), outcome };
        self.ask(id.coordinator, request).await.map(drop)
    }
}
