//! The work of transactions that waits for storage or for other topics.

use crate::context::TopicContext;
use crate::scan::LogScan;
use crate::state::continuation::Resume;
use crate::table::{SHARDS, ShardId, TransactionQuery};
use futures::future::join_all;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::{
    BufferRequest, CoordinatorRequest, Outcome, ProducerTransaction, Request, Response, TransactionError,
    coordinator_topic,
};
use geminga_broker_storage::cursor::Holes;
use geminga_common::ids::{Position, TransactionId};
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Sends a decision to a topic until the topic has stored it or no longer exists.
pub async fn send_decision(context: &TopicContext, topic: TopicName, id: TransactionId, outcome: Outcome) {
    let mut has_warned = false;
    loop {
        match context
            .transactions()
            .send(topic.clone(), Request::Buffer(BufferRequest::End(id, outcome)))
            .await
        {
            Ok(_) | Err(TransactionError::Missing(_)) => return,
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(%topic, transaction = %id, %error, "cannot end a transaction on a topic yet; retrying");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// Those of the sorted `ids` that their coordinators report as finished.
pub(super) async fn finished(
    context: &TopicContext,
    topic: &TopicName,
    ids: Vec<TransactionId>,
) -> Vec<TransactionId> {
    let mut questions = Vec::new();
    for group in ids.chunk_by(|a, b| a.coordinator == b.coordinator) {
        let coordinator = group[0].coordinator;
        let numbers = group.iter().map(|id| id.number).collect();
        questions.push(async move {
            let request = Request::Coordinator(CoordinatorRequest::Finished(numbers));
            let answer = context.transactions().send(coordinator_topic(coordinator).ok()?, request).await;
            let Ok(Response::Finished(numbers)) = answer else { return None };
            Some(numbers.into_iter().map(|number| TransactionId { coordinator, number }).collect::<Vec<_>>())
        });
    }
    let (answers, of_producers) =
        tokio::join!(join_all(questions), finished_by_shards(context, topic.namespace(), &ids));
    answers.into_iter().flatten().flatten().chain(of_producers).collect()
}

/// Finds the entries of the sorted transactions `wanted` in a range of the log, and passes them to the buffer.
pub(super) async fn scan(
    context: Arc<TopicContext>,
    topic: Resume<()>,
    range: Range<Position>,
    wanted: Vec<TransactionId>,
) {
    let mut log = LogScan::new(topic.clone(), range.start, range.end);
    let mut found = BTreeMap::<_, Holes>::new();
    loop {
        match log.next().await {
            Ok(entries) if entries.is_empty() => break,
            Ok(entries) => {
                for entry in entries {
                    let id = context.formats.transaction(&entry);
                    if let Some(id) = id.and_then(|id| find(&wanted, id)) {
                        found.entry(id).or_default().insert(entry.position);
                    }
                }
            }
            Err(error) => {
                topic.run(move |(), topic| warn_unreadable(&topic.name, &error));
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
    topic.run(move |(), topic| topic.transactions.iter_mut().for_each(|buffer| buffer.scanned(&found)));
}

/// The transaction among the sorted `wanted` that an entry names.
fn find(wanted: &[TransactionId], named: TransactionId) -> Option<TransactionId> {
    let next = *wanted.get(wanted.partition_point(|id| *id < named))?;
    let by_producer = ProducerTransaction::of(next).map(|it| ProducerTransaction::any_of(it.producer));
    (next == named || by_producer == Some(named)).then_some(next)
}

fn warn_unreadable(topic: &TopicName, error: &TopicError) {
    tracing::warn!(%topic, %error, "cannot read the entries of an aborted transaction; consumers wait while this is retried");
}

/// Those of `ids` for which their shards will send no more decisions.
pub async fn finished_by_shards(
    context: &TopicContext,
    namespace: &NamespaceName,
    ids: &[TransactionId],
) -> Vec<TransactionId> {
    let ask = |shard: ShardId| async move {
        let decides = |it: ProducerTransaction| it.producer % u64::from(SHARDS) == u64::from(shard.index);
        let own: Vec<_> =
            ids.iter().filter(|id| ProducerTransaction::of(**id).is_some_and(decides)).copied().collect();
        if own.is_empty() {
            return None;
        }
        context.tables.call::<Vec<_>>(&shard, &TransactionQuery::Finished(own)).await.ok()
    };
    let Some(table) = context.formats.0.iter().find_map(|it| it.transaction_table()) else {
        return Vec::new();
    };
    join_all(ShardId::all(namespace, table).map(ask)).await.into_iter().flatten().flatten().collect()
}
