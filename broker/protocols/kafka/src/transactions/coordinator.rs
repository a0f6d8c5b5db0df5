//! One shard of transactional ids: stores their changes, ends transactions that time out, and delivers decisions.

use super::producer::{Identity, Producer, State, VERSION};
use crate::groups::Groups;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::state_table::{self, Idle, Shard, StateTable};
use geminga_broker_gateway::table::TransactionQuery;
use geminga_broker_rpc::Encoding;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::Outcome;
use geminga_broker_topic::table::{ROW_BYTES_MAX, Rows, SHARDS, ShardId};
use geminga_common::error::Code;
use geminga_common::ids::TransactionId;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for the participants of a decided transaction.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// The room in a row for its key, and for the changes that cannot be refused.
const ROW_RESERVE: usize = 8 << 10;

/// The transaction coordinators of a broker.
pub(crate) struct Transactions(pub(crate) Arc<StateTable<Coordinator>>);

impl Transactions {
    pub(crate) fn start(core: &Arc<Core>, groups: Arc<Groups>) -> Self {
        let owner = core.clone();
        let start = move |shard, rows| Coordinator::start(owner.clone(), groups.clone(), shard, rows);
        Self(StateTable::register(core, Table::KafkaTransactions, start))
    }

    pub(crate) async fn coordinator(
        &self,
        namespace: &NamespaceName,
        name: &str,
    ) -> Result<Member, TopicError> {
        self.0.owner(&ShardId::of(namespace, Table::KafkaTransactions, name)).await
    }
}

/// A random producer id that names a shard. It has 60 random bits, so that brokers need not agree on it.
pub(crate) fn new_producer_id(shard: u32) -> i64 {
    let shards = u64::from(SHARDS);
    ((1 + Rng::from_system().below(i64::MAX as u64 / shards - 1)) * shards + u64::from(shard)) as i64
}

pub(crate) struct Coordinator {
    core: Arc<Core>,
    groups: Arc<Groups>,
    pub(crate) shard: Arc<Shard>,
    /// By transactional id, including changes that are not yet durable.
    pub(crate) producers: Mutex<HashMap<String, Producer>>,
    /// The transactional ids that have added a group, and have not sent it offsets since.
    pub(crate) awaited_offsets: Mutex<HashSet<String>>,
    completed: Notify,
}

impl Coordinator {
    fn start(
        core: Arc<Core>,
        groups: Arc<Groups>,
        shard: Arc<Shard>,
        rows: Rows,
    ) -> Result<Arc<Self>, TopicError> {
        let decode = |(key, value): (Bytes, Bytes)| {
            Some((
                String::from_utf8(key.into()).ok()?,
                Producer::decode(value).ok().filter(|it| it.version == VERSION)?,
            ))
        };
        let unreadable =
            || TopicError::Persistence(Code::RECORD_UNREADABLE, "cannot decode a transactional id".into());
        let producers =
            Mutex::new(rows.into_iter().map(decode).collect::<Option<_>>().ok_or_else(unreadable)?);
        let this = Arc::new(Self {
            core,
            groups,
            shard,
            producers,
            awaited_offsets: Mutex::default(),
            completed: Notify::new(),
        });
        this.producers.lock().iter().for_each(|(name, producer)| this.deliver_decision(name, producer));
        this.spawn(this.clone().run_timeouts());
        Ok(this)
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let shard = self.shard.clone();
        self.core.tasks().spawn("kafka transactions", OnFailure::StopProcess, async move {
            tokio::select! {
                () = work => {}
                () = shard.ended() => {}
            }
        });
    }

    /// Completes when all changes are durable, and only if no other broker has replaced this coordinator.
    fn confirm_ownership(&self) -> impl Future<Output = Result<(), TopicError>> + use<> {
        self.shard.write(vec![(Bytes::new(), None)])
    }

    /// Applies a change at once, or nothing after an error. The future has the result once that is durable. Even
    /// an error waits for a write, because a replaced coordinator would fence valid producers.
    pub(crate) fn update<T, F: FnOnce(&mut Producer, u64) -> Result<T, ResponseError>>(
        self: &Arc<Self>,
        name: &str,
        change: F,
    ) -> impl Future<Output = Result<T, ResponseError>> + use<T, F> {
        let mut producers = self.producers.lock();
        let none = Producer::default();
        let old = producers.get(name).unwrap_or(&none);
        let mut new = old.clone();
        let mut result = change(&mut new, self.core.clock().wall_ms());
        let row = new.encode_to_vec();
        let was_decided = old.decision().is_some();
        let grows = (!old.exists() || new.state() == State::Ongoing) && row.len() > old.encoded_len();
        if grows && (self.shard.is_full() || row.len() + ROW_RESERVE > ROW_BYTES_MAX) {
            result = result.and(Err(ResponseError::PolicyViolation));
        }
        let key = if result.is_ok() { Bytes::from(name.to_owned()) } else { Bytes::new() };
        let stored = self.shard.write(vec![(key, (result.is_ok() && new.exists()).then(|| row.into()))]);
        if result.is_ok() && new.exists() {
            if !was_decided {
                self.deliver_decision(name, &new);
            }
            producers.insert(name.to_owned(), new);
        } else if result.is_ok() {
            producers.remove(name);
        }
        async move { stored.await.map_err(|_| ResponseError::NotCoordinator).and(result) }
    }

    /// If the producer's transaction is decided, starts to send that to its participants once it is durable.
    fn deliver_decision(self: &Arc<Self>, name: &str, producer: &Producer) {
        let Some((id, outcome)) = producer.unfinished().zip(producer.decision()) else { return };
        self.awaited_offsets.lock().remove(name);
        let names = producer.topics.values().flat_map(|partitions| partitions.names.values());
        let topics: Vec<_> = names.filter_map(|name| TopicName::parse(name).ok()).collect();
        let this = self.clone();
        let name = name.to_owned();
        let groups = producer.groups.clone();
        let stored = self.shard.write(Vec::new());
        self.spawn(async move {
            let Ok(()) = stored.await else { return };
            let topics = topics.into_iter().map(|it| this.shard.end_transaction(it, id, outcome).boxed());
            let groups = groups.into_iter().map(|it| this.end_on_group(it, id, outcome).boxed());
            let ending: Vec<_> = topics.chain(groups).collect();
            join_all(ending).await;
            drop(this.update(&name, |producer, _| {
                producer.complete(outcome);
                Ok(())
            }));
            this.completed.notify_waiters();
        });
    }

    async fn end_on_group(&self, group: String, id: TransactionId, outcome: Outcome) {
        let mut retries = BACKOFF.start();
        while let Err(error) =
            self.groups.end_transaction(&self.shard.id().namespace, &group, id, outcome).await
        {
            tracing::debug!(?group, %error, "cannot end a transaction on a group yet; retrying");
            tokio::time::sleep(retries.next_delay()).await;
        }
    }

    /// Waits for a limited time until no decision of this transactional id is being delivered.
    pub(crate) async fn settle(&self, name: &str) -> Result<(), ResponseError> {
        let wait = async {
            loop {
                let completed = self.completed.notified();
                if self.producers.lock().get(name).and_then(Producer::decision).is_none() {
                    return;
                }
                completed.await;
            }
        };
        tokio::time::timeout(SETTLE_TIMEOUT, wait).await.map_err(|_| ResponseError::ConcurrentTransactions)
    }

    async fn run_timeouts(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TIMEOUT_CHECK_INTERVAL).await;
            let now_ms = self.core.clock().wall_ms();
            let due: Vec<_> = self
                .producers
                .lock()
                .iter()
                .filter(|it| it.1.is_due(now_ms))
                .map(|it| it.0.clone())
                .collect();
            for name in due {
                drop(self.update(&name, |producer, now_ms| {
                    producer.expire(now_ms, new_producer_id(self.shard.id().index));
                    Ok(())
                }));
            }
            let next_ms = self.producers.lock().values().filter_map(Producer::due_ms).min();
            let wait = next_ms.map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(now_ms)));
            _ = tokio::time::timeout(wait.saturating_sub(TIMEOUT_CHECK_INTERVAL), self.shard.written()).await;
        }
    }

    fn verify(
        &self,
        name: &str,
        role: &str,
        sender: Identity,
        group: &String,
    ) -> Result<TransactionId, ResponseError> {
        let producers = self.producers.lock();
        let producer = producers.get(name).ok_or(ResponseError::InvalidProducerIdMapping)?;
        producer.check(role, sender)?;
        self.awaited_offsets.lock().remove(name);
        let is_added = producer.decision().is_none() && producer.groups.contains(group);
        producer.unfinished().filter(|_| is_added).ok_or(ResponseError::InvalidTxnState)
    }
}

impl state_table::Coordinator for Coordinator {
    type Summary = ();
    type Request = TransactionQuery;

    fn idle(&self) -> Option<Idle<()>> {
        let producers = self.producers.lock();
        let is_idle = producers.values().all(|it| it.unfinished().is_none());
        is_idle.then(|| Idle { due_ms: producers.values().filter_map(Producer::due_ms).min(), summary: () })
    }

    fn call(
        self: Arc<Self>,
        request: TransactionQuery,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<Bytes, TopicError>> {
        Box::pin(async move {
            let answer = match request {
                TransactionQuery::Finished(mut ids) => {
                    let open: HashSet<_> =
                        self.producers.lock().values().filter_map(Producer::unfinished).collect();
                    ids.retain(|id| !open.contains(id));
                    encoding.encode(&ids)
                }
                TransactionQuery::Committed { is_committed: id } => {
                    let commits =
                        |it: &Producer| (it.unfinished(), it.decision()) == (Some(id), Some(Outcome::Commit));
                    encoding.encode(&self.producers.lock().values().any(commits))
                }
                TransactionQuery::Verify { name, role, sender, group } => encoding.encode(
                    &self
                        .verify(&name, &role, Identity { id: sender.id, epoch: sender.epoch }, &group)
                        .map_err(|error| error.code()),
                ),
            };
            // A replaced coordinator would deny newer transactions, or name an older one.
            self.confirm_ownership().await?;
            Ok(answer)
        })
    }
}
