//! What a shard's coordinator may ask of topics on any broker. It must have authorized its client first.

use super::shard::Shard;
use geminga_broker_rules::transaction::{BufferRequest, Outcome, Request, Response, TransactionError};
use geminga_broker_rules::{Bounds, TopicError};
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::transactions::{finished_by_shards, send_decision};
use geminga_common::ids::TransactionId;
use geminga_common::names::TopicName;

async fn ask(topics: &Topics, topic: &TopicName, request: Request) -> Result<Response, TopicError> {
    topics.context.transactions().send(topic.clone(), request).await.map_err(|error| match error {
        TransactionError::Missing(_) => TopicError::NotFound(topic.clone()),
        error => error.into(),
    })
}

pub(super) async fn bounds(topics: &Topics, partition: &TopicName) -> Result<Bounds, TopicError> {
    match ask(topics, partition, Request::Bounds).await? {
        Response::Bounds(bounds) => Ok(bounds),
        _ => Err(TopicError::NotReady),
    }
}

impl Shard {
    /// Allows the role `owner` to write to a topic in a transaction. Store the topic as a participant first.
    pub async fn enrol(&self, topic: &TopicName, id: TransactionId, owner: String) -> Result<(), TopicError> {
        ask(&self.topics, topic, Request::Buffer(BufferRequest::Enrol { id, owner, writes: true }))
            .await
            .map(drop)
    }

    /// Sends a durable decision to a topic until the topic has stored it or no longer exists.
    pub async fn end_transaction(&self, topic: TopicName, id: TransactionId, outcome: Outcome) {
        send_decision(&self.topics.context, topic, id, outcome).await;
    }

    /// Those of the namespace's transactions `ids` for which no more decisions will be sent.
    pub async fn finished_transactions(&self, ids: Vec<TransactionId>) -> Vec<TransactionId> {
        finished_by_shards(&self.topics.context, &self.id().namespace, &ids).await
    }

    /// Loads a topic and returns its indexes. A partition that was never used is not found.
    pub async fn bounds(&self, partition: &TopicName) -> Result<Bounds, TopicError> {
        bounds(&self.topics, partition).await
    }

    /// Whether retention or compaction keeps a topic's entries when no subscription needs them.
    #[must_use]
    pub fn keeps_entries(&self, topic: &TopicName) -> bool {
        self.topics.context.policies.resolve(topic).keeps_entries()
    }
}
