//! The administration of transactions. Every method works on any broker.

use geminga_broker_rules::transaction::{
    AckStatus, Answer, BufferStats, CoordinatorRequest, CoordinatorStats, Outcome, Request, Response,
    TransactionError, TransactionInfo, coordinator_topic,
};
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::loading::transaction_router::{classify, coordinator_count};
use geminga_common::ids::{LedgerId, Position, TransactionId};
use geminga_common::names::{SubscriptionName, TopicName};

type Result<T> = std::result::Result<T, TransactionError>;

/// Takes the contents of an answer, which must be of the given variant.
macro_rules! contents {
    ($variant:ident, $answer:expr) => {
        match $answer? {
            Response::$variant(contents) => Ok(contents),
            other => Err(TransactionError::Unavailable(format!("unexpected response {other:?}"))),
        }
    };
}

/// Unrestricted access to the transactions of all roles; see [`super::Admin`].
#[derive(Clone, Copy)]
pub struct TransactionAdmin<'a>(pub(super) &'a Topics);

impl TransactionAdmin<'_> {
    async fn send(self, topic: &TopicName, request: Request) -> Answer {
        self.0.context.transactions().send(topic.clone(), request).await
    }

    async fn ask(self, coordinator: u64, request: CoordinatorRequest) -> Answer {
        self.send(&coordinator_topic(coordinator)?, Request::Coordinator(request)).await
    }

    /// The number of coordinators.
    pub async fn coordinators(self) -> Result<u32> {
        coordinator_count(self.0).await.map_err(classify)
    }

    /// The state of a coordinator.
    pub async fn coordinator_stats(self, coordinator: u64) -> Result<CoordinatorStats> {
        contents!(Coordinator, self.ask(coordinator, CoordinatorRequest::Stats).await)
    }

    /// The oldest transactions of a coordinator that are at least `age_ms` old, up to 1000.
    pub async fn list(self, coordinator: u64, age_ms: u64) -> Result<Vec<TransactionInfo>> {
        contents!(Transactions, self.ask(coordinator, CoordinatorRequest::List { age_ms }).await)
    }

    /// A transaction that has not ended.
    pub async fn describe(self, id: TransactionId) -> Result<TransactionInfo> {
        let answer = self.ask(id.coordinator, CoordinatorRequest::Describe(id.number)).await;
        contents!(Transactions, answer)?.pop().ok_or(TransactionError::NotFound(id))
    }

    /// Aborts an open transaction.
    pub async fn abort(self, id: TransactionId) -> Result<()> {
        let request = CoordinatorRequest::End { number: id.number, owner: None, outcome: Outcome::Abort };
        self.ask(id.coordinator, request).await.map(drop)
    }

    /// The transaction state of a topic, with all open transactions or only one.
    pub async fn buffer_stats(self, topic: &TopicName, only: Option<TransactionId>) -> Result<BufferStats> {
        contents!(Buffer, self.send(topic, Request::BufferStats(only)).await)
    }

    /// Whether an entry, or one message of a batch, is acknowledged.
    pub async fn ack_status(
        self,
        topic: &TopicName,
        subscription: SubscriptionName,
        at: Position,
        index: Option<u32>,
    ) -> Result<AckStatus> {
        contents!(AckStatus, self.send(topic, Request::AckStatus(subscription, at, index)).await)
    }

    /// The id, entry count and size in bytes of each ledger of the cursor log that has a topic's state.
    pub async fn ledgers(self, topic: &TopicName) -> Result<Vec<(LedgerId, u64, u64)>> {
        contents!(Ledgers, self.send(topic, Request::Ledgers).await)
    }
}
