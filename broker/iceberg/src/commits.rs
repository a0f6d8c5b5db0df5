//! Sends each submission to the owner of its topic's bundle, which commits those that arrive together in one snapshot.

use crate::context::Context;
use crate::error::{Result, TableError, failed};
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_rpc::{Call, Kind, Rpc, Service, encode_answer};
use geminga_common::names::TopicName;
use geminga_proto_tables::{Outcome, Submission, Task};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a commit waits for the partitions of other brokers.
const GATHER_TIME: Duration = Duration::from_millis(500);
/// After this time the outcome is unknown, and the next round reads it from the table. A call to a dead broker ends sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
struct TableCommit {
    topic: TopicName,
    table_id: u64,
    submission: Submission,
}

impl Call for TableCommit {
    const KIND: Kind = Kind::TableCommit;

    fn service(&self) -> Service {
        Service::Tables
    }
}

/// Whether the submission was committed, or the text of an error.
type Committed = Result<bool, String>;

type Queue = Vec<(Submission, oneshot::Sender<Result<bool>>)>;

pub(crate) struct Commits {
    context: Arc<Context>,
    rpc: Arc<Rpc>,
    /// The tables whose commit is under way, by id, each with the submissions for the next. A broker has one at most.
    queues: Mutex<HashMap<u64, Queue>>,
}

impl Commits {
    pub(crate) fn start(context: Arc<Context>, rpc: Arc<Rpc>) -> Arc<Self> {
        let this = Arc::new(Self { context, rpc, queues: Mutex::default() });
        this.rpc.describe::<Committed>();
        this.rpc.serve_calls(&this, |this, call: TableCommit, _| async move {
            let committed: Committed = this.commit_here(call).await.map_err(|error| error.to_string());
            Some(encode_answer(&committed, &[]))
        });
        this
    }

    /// Returns false if the submission was refused. After an error, it may or may not be committed.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        topic: &TopicName,
        table_id: u64,
        submission: Submission,
    ) -> Result<bool> {
        let call = TableCommit { topic: topic.clone(), table_id, submission };
        // If the owner cannot be reached, this broker commits by itself. That only risks a conflict.
        if let Ok(BundleOwner::Remote(owner)) = self.context.topics.bundles.owner(topic).await
            && let Ok(address) = self.rpc.address_of(&owner.id)
            && let Ok(committed) = self.rpc.ask::<Committed>(&address, &call, CALL_TIMEOUT).await
        {
            return committed.map_err(TableError::Remote);
        }
        self.commit_here(call).await
    }

    async fn commit_here(self: &Arc<Self>, call: TableCommit) -> Result<bool> {
        let TableCommit { topic, table_id, submission } = call;
        let (sender, committed) = oneshot::channel();
        let start = || {
            self.context.spawn("commit to a table", self.clone().run(topic, table_id));
            Queue::new()
        };
        self.queues.lock().entry(table_id).or_insert_with(start).push((submission, sender));
        committed.await.map_err(|_| failed("the broker is shutting down"))?
    }

    async fn run(self: Arc<Self>, topic: TopicName, id: u64) {
        let topics = &self.context.topics;
        let partitions = topics.bundles.namespaces.partition_count(&topic).unwrap_or(0) as usize;
        let present = |queue: &Queue| queue.iter().map(|(it, _)| it.ranges.len()).sum::<usize>();
        if self.rpc.link.get().is_some() && self.queues.lock().get(&id).map_or(0, present) < partitions {
            tokio::time::sleep(GATHER_TIME).await;
        }
        loop {
            let _slot = self.context.slot(&self.context.commits, &topic).await;
            let queue = self.queues.lock().get_mut(&id).map(std::mem::take).unwrap_or_default();
            let (submissions, senders): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
            let accepted = self.append(&topic, id, submissions).await;
            for (nth, sender) in senders.into_iter().enumerate() {
                _ = sender
                    .send(accepted.as_ref().map(|all| all.get(nth) == Some(&true)).map_err(Clone::clone));
            }
            let mut queues = self.queues.lock();
            if queues.get(&id).is_none_or(Vec::is_empty) {
                queues.remove(&id);
                return;
            }
        }
    }

    async fn append(&self, topic: &TopicName, id: u64, submissions: Vec<Submission>) -> Result<Vec<bool>> {
        let table = self.context.table_with_id(topic, id).await?;
        match self.context.jobs.run(table, Task::Append(submissions), None).await? {
            Outcome::Appended(accepted) => Ok(accepted),
            _ => Err(failed("the worker has appended nothing")),
        }
    }
}
