//! The health check: reads the metadata store, writes a message in the default storage class and reads it back.
//!
//! The message goes to a temporary ledger instead of a topic. A topic has one owner, so checking through one would test only
//! that broker, and would make all others unhealthy while it is down. The ledger's tombstone is committed together with the
//! ledger, so the deletion sweep removes whatever a crash leaves behind.

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_bookie_client::entry::{Header, Kind};
use geminga_bookie_client::ledgers::{CreatePlan, LedgerView, NewEntry, Writer, WriterEvent};
use geminga_bookie_client::record::{ClosedLedger, LedgerAttributes, LedgerKind};
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::managed_ledger::record::encode_tombstone;
use geminga_broker_storage::{error_codes, managed_ledger as ml};
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{EntryId, MessageIndex, Term, TopicId};
use geminga_common::mailbox::mailbox;
use geminga_common::metadata::{MetaError, Op, Txn, TxnOutcome};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of each step of the check: reading metadata, and writing a message and reading it back.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The topic name in the metadata of the check's temporary ledgers, which requires one. No such topic is
/// created.
const OWNER: &str = "persistent://pulsar/system/healthcheck";
/// The topic id of the health check's temporary ledgers. No real topic has this id.
const NO_TOPIC: TopicId = TopicId(0);

/// Why a broker is unhealthy.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{code}: health check failed: {reason}")]
pub struct Unhealthy {
    code: Code,
    reason: String,
}

impl Unhealthy {
    pub(crate) fn isolated() -> Self {
        let reason = "the broker is cut off from other nodes, and has left the cluster until that heals";
        Self::new(Code::SERVICE_NOT_READY, reason)
    }

    /// The code and the reason, for the answer to a request other than a health check.
    #[must_use]
    pub fn cause(&self) -> String {
        format!("{}: {}", self.code, self.reason)
    }

    fn new(code: Code, reason: impl ToString) -> Self {
        Self { code, reason: reason.to_string() }
    }
}

impl From<MetaError> for Unhealthy {
    fn from(error: MetaError) -> Self {
        Self::new(error.code(), error)
    }
}

pub(crate) struct HealthCheck {
    storage: Arc<Storage>,
    /// The latest check. Requests that arrive while it runs share its result.
    latest: Mutex<Option<Shared<BoxFuture<'static, Result<(), Unhealthy>>>>>,
}

impl HealthCheck {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        Self { storage, latest: Mutex::default() }
    }

    /// Runs a check, or joins the one that is running.
    pub(crate) async fn run(&self, is_draining: bool) -> Result<(), Unhealthy> {
        if is_draining {
            return Err(Unhealthy::new(Code::SHUTTING_DOWN, "the broker is shutting down"));
        }
        let running = {
            let mut latest = self.latest.lock();
            match latest.as_ref().filter(|check| check.peek().is_none()) {
                Some(running) => running.clone(),
                None => {
                    let running = check(self.storage.clone()).boxed().shared();
                    // Spawned, so that the check finishes and deletes its ledger even if the caller is
                    // cancelled.
                    self.storage.tasks.spawn("health check", OnFailure::Log, running.clone().map(drop));
                    latest.insert(running).clone()
                }
            }
        };
        running.await
    }
}

async fn check(storage: Arc<Storage>) -> Result<(), Unhealthy> {
    let timed_out = |code, what| Unhealthy::new(code, format!("{what} within {STEP_TIMEOUT:?}"));
    tokio::time::timeout(STEP_TIMEOUT, storage.metadata.get(&storage.keys.ids()))
        .await
        .map_err(|_| timed_out(Code::METADATA_UNAVAILABLE, "the metadata store did not answer"))??;
    let deps = storage.unowned_deps();
    // The deletion sweep of any broker may remove the ledger in the middle of an attempt, so one failure is not conclusive.
    let attempts = async {
        match round_trip(&deps).await {
            Ok(()) => Ok(()),
            Err(_) => round_trip(&deps).await,
        }
    };
    storage
        .timer()
        .timeout(STEP_TIMEOUT, attempts)
        .await
        .map_err(|_| timed_out(Code::PERSISTENCE, "cannot write and read back a test message"))?
}

async fn round_trip(deps: &ml::Deps) -> Result<(), Unhealthy> {
    let not_created = |error| Unhealthy::new(error_codes::create(&error), error);
    deps.ledgers.prepare(deps.ledgers.default_target()).await.map_err(not_created)?;
    let id = deps.ledgers.allocate_id(None).await?;
    let attributes = LedgerAttributes {
        kind: LedgerKind::TopicData,
        owner: OWNER.to_owned(),
        topic: NO_TOPIC,
        ordinal: 0,
        predecessor: None,
        owner_epoch: deps.owner_epoch,
        first_index: MessageIndex(0),
    };
    let plan = deps.ledgers.plan_create(id, attributes).map_err(not_created)?;
    let mut ledger = TemporaryLedger { deps, view: plan.view(), writer: None };
    let message = Bytes::from(format!("health check {id}"));
    ledger.write(plan, message.clone()).await?;
    let read = deps.ledgers.read(&ledger.view, EntryId(0), EntryId(0), message.len(), ReadClass::Tail).await;
    let read = read.map_err(|error| Unhealthy::new(Code::PERSISTENCE, error))?;
    if read.first().is_none_or(|entry| *entry.payload != message) {
        return Err(Unhealthy::new(Code::DATA_LOSS, "the message read back differs from the one written"));
    }
    Ok(())
}

/// A ledger that is deleted when this is dropped.
struct TemporaryLedger<'a> {
    deps: &'a ml::Deps,
    view: LedgerView,
    writer: Option<Box<dyn Writer>>,
}

impl TemporaryLedger<'_> {
    /// Creates the ledger and waits until the message is acknowledged.
    async fn write(&mut self, plan: CreatePlan, message: Bytes) -> Result<(), Unhealthy> {
        let now_ms = self.deps.clock.wall_ms();
        let mut txn = Txn { compares: plan.compares.clone(), ops: plan.ops.clone() };
        let tombstone = encode_tombstone(&self.for_deletion(), NO_TOPIC, now_ms);
        txn.ops.push(Op::put(self.deps.keys.tombstone(plan.id), tombstone));
        let TxnOutcome::Committed(revision) = self.deps.meta.txn(txn).await? else {
            return Err(Unhealthy::new(Code::CONFLICT, format!("conflict creating test ledger {}", plan.id)));
        };
        let (events, inbox) = mailbox::<WriterEvent>();
        let writer = self.deps.ledgers.writer(plan, revision, Arc::new(move |event| events.put(event)));
        let writer = self.writer.insert(writer);
        let header = Header {
            kind: Kind::Messages,
            messages: 1,
            first_index: MessageIndex(0),
            timestamp_ms: now_ms,
            bytes_before: 0,
        };
        let failed = |error| Unhealthy::new(error_codes::append(&error), error);
        writer.append(vec![NewEntry { header, payload: message.into() }]).map_err(failed)?;
        let mut batch = Vec::new();
        loop {
            let progress = writer.progress();
            if progress.lac.is_some() {
                self.view = writer.view();
                return Ok(());
            }
            if let Some(error) = progress.failed {
                return Err(failed(error));
            }
            inbox.take(&mut batch).await;
            for event in batch.drain(..) {
                writer.on_event(event);
            }
        }
    }

    /// Describes the ledger for its tombstone. Deletion uses only the id and the location; the other fields
    /// are placeholders.
    fn for_deletion(&self) -> ClosedLedger {
        let LedgerView { id, quorum, fragments, wal } =
            self.writer.as_ref().map_or_else(|| self.view.clone(), |writer| writer.view());
        ClosedLedger { id, last: None, length: 0, term: Term(1), quorum, fragments, repair: Vec::new(), wal }
    }
}

impl Drop for TemporaryLedger<'_> {
    fn drop(&mut self) {
        if self.writer.is_none() {
            // The transaction that creates the ledger may still commit after the deletion below, so schedule
            // a sweep of leftover tombstones.
            self.deps.tombstones_left.notify_one();
        }
        ml::delete_ledgers(self.deps, vec![self.for_deletion()]);
    }
}
