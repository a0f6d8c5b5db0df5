//! Writes a topic from a backup, before any broker can load it.
//!
//! Each ledger is written like a side ledger, or as an object, and then listed in one transaction. So an interruption
//! leaves only whole ledgers. A ledger is stored under a new id, and keeps its old one in positions.
//!
//! A later backup can continue the import. It removes the ledgers that have been trimmed since, and replaces the last
//! one if that has grown.

mod ledger;

pub use ledger::ImportedLedger;

use super::committed_record::removal_grace_ms;
use super::deps::Deps;
use super::history::ListError;
use super::record::{self, RecordError};
use super::side::SideError;
use super::side_io::SideFactory;
use super::state::{Change, Segment, State};
use super::topic_ids::RaiseError;
use super::{delete_ledgers, list_writes};
use bytes::Bytes;
use geminga_bookie_client::ledgers::{NewEntry, Target};
use geminga_bookie_client::record::{ClosedLedger, LedgerAttributes, LedgerKind};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn, TxnOutcome};
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use geminga_offload::state::across_ledgers::unreferenced;

/// The most ledgers that one transaction removes.
const TRIM_MAX: usize = 32;
/// How often a transaction is built again because repair has changed the record.
const ATTEMPTS: usize = 8;

/// Why a topic cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A ledger cannot be written.
    #[error(transparent)]
    Ledger(#[from] SideError),
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// The topic record is corrupt.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// A page of the topic's list cannot be read.
    #[error(transparent)]
    List(#[from] ListError),
    /// The guard no longer holds, or another import has listed the ledger.
    #[error("the restore was cancelled, or another one writes the same topic")]
    Conflict,
    /// The entries do not follow each other.
    #[error("entry {0} is out of order")]
    Order(Position),
}

impl Coded for ImportError {
    fn code(&self) -> Code {
        match self {
            Self::Ledger(error) => error.code(),
            Self::Metadata(error) => error.code(),
            Self::Record(_) => Code::RECORD_UNREADABLE,
            Self::List(error) => error.code(),
            Self::Conflict => Code::CONFLICT,
            Self::Order(_) => Code::BACKUP_DAMAGED,
        }
    }
}

/// A topic that is being imported. The guard in `deps` must keep brokers from loading it.
pub struct Import {
    /// The services, with the guard.
    pub deps: Deps,
    /// The topic.
    pub topic: TopicName,
    /// How its ledgers are stored.
    pub target: Target,
}

impl Import {
    /// Creates the topic from a state without ledgers, under a new id. Does nothing if it exists.
    pub async fn create(&self, mut state: State) -> Result<(), ImportError> {
        let deps = &self.deps;
        let key = self.deps.keys.topic(&self.topic);
        state.topic_id = deps.topic_ids.next(&*deps.meta, &deps.keys).await.map_err(|error| match error {
            RaiseError::Record(error) => ImportError::from(error),
            RaiseError::Meta(error) => error.into(),
        })?;
        let compares = [&deps.guard[..], &[Compare::Absent(key.clone())]].concat();
        let ops = vec![Op::put(key, record::encode(&state, Rng::from_system().next_u64()))];
        Ok(deps.meta.txn(Txn { compares, ops }).await.map(drop)?)
    }

    /// The topic so far.
    pub async fn state(&self) -> Result<State, ImportError> {
        Ok(self.read().await?.0)
    }

    async fn read(&self) -> Result<(State, Revision), ImportError> {
        let stored =
            self.deps.meta.get(&self.deps.keys.topic(&self.topic)).await?.ok_or(ImportError::Conflict)?;
        Ok((record::decode(&stored.value)?.0, stored.mod_revision))
    }

    /// Starts a ledger with its first entry.
    pub async fn begin(&self, position: Position, entry: NewEntry) -> Result<ImportedLedger, ImportError> {
        let state = self.state().await?;
        let attributes = LedgerAttributes {
            kind: LedgerKind::TopicData,
            owner: self.topic.as_str().to_owned(),
            topic: state.topic_id,
            ordinal: state.next_ordinal,
            predecessor: state.segments().last().map(|it| it.ledger().id),
            owner_epoch: self.deps.owner_epoch,
            first_index: entry.header.first_index,
        };
        let above = attributes.predecessor;
        let factory = SideFactory { deps: self.deps.clone(), attributes, target: self.target };
        let writer = factory.create_above(above).await?;
        let mut ledger = ImportedLedger::new(writer, self.target.class(), position.ledger, entry.header);
        ledger.append(position, entry).await.map(|()| ledger)
    }

    /// Adds a ledger to the end of the log.
    pub async fn add(&self, ledger: ImportedLedger) -> Result<(), ImportError> {
        let id = ledger.id();
        let first = ledger.first;
        let last_ms = ledger.last_ms;
        // Only the closed ledger is used, not its description as a side ledger.
        let done = ledger.close(EntryId(0), Bytes::new()).await?;
        let segment = Segment::new(done.side.ledger.clone(), first.first_index, first.timestamp_ms, last_ms);
        let mut segment = segment.ok_or(ImportError::Conflict)?;
        segment.restored_id = Some(id);
        self.add_stored(&[segment], &done.close).await
    }

    /// Adds ledgers that have been stored to the end of the log, in one transaction with `with`. The first may replace a
    /// shorter version of itself.
    pub async fn add_stored(&self, segments: &[Segment], with: &Txn) -> Result<(), ImportError> {
        self.commit(with, |state| {
            let first = segments.first()?;
            let is_shorter = |last: &Segment| last.id() == first.id() && last.entries() < first.entries();
            let mut plan = Plan::default();
            if state.segments().last().is_some_and(is_shorter) {
                plan.removed.extend(state.list.pop());
            }
            for segment in segments {
                let last = state.segments().last();
                if last
                    .is_some_and(|last| last.id() >= segment.id() || last.ledger().id >= segment.ledger().id)
                {
                    return None;
                }
                state.last = Some(Position::new(segment.id(), segment.last()));
                state.restored_through = state.restored_through.max(Some(segment.ledger().id));
                state.next_ordinal += 1;
                state.list.push(segment.clone());
            }
            plan.change.layout = state.list.plan_pages();
            Some(plan)
        })
        .await
    }

    /// Makes a ledger the topic's compacted view.
    pub async fn add_view(
        &self,
        ledger: ImportedLedger,
        footer: EntryId,
        summary: Bytes,
    ) -> Result<(), ImportError> {
        super::side::summary::Summary::decode(&summary)?;
        let done = ledger.close(footer, summary).await?;
        let change = Change { side_added: Some(done.side.clone()), ..Change::default() };
        self.commit(&done.close, |state| {
            state.side.is_empty().then(|| Plan { change: change.clone(), ..Plan::default() })
        })
        .await
    }

    /// Changes the topic's record. Side ledgers that `change` removes are deleted.
    pub async fn update(&self, change: impl Fn(&mut State)) -> Result<(), ImportError> {
        self.commit(&Txn::default(), |state| {
            let side = state.side.clone();
            change(state);
            let removed_side =
                side.into_iter().filter(|it| !state.side.contains(it)).map(|it| it.ledger).collect();
            Some(Plan { removed_side, ..Plan::default() })
        })
        .await
    }

    /// Deletes the ledgers before this one.
    pub async fn trim_before(&self, ledger: LedgerId) -> Result<(), ImportError> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let (mut state, revision) = self.read().await?;
            let count = loop {
                match state.list.plan_trim(|segment| segment.id() < ledger, TRIM_MAX) {
                    Ok(count) => break count,
                    Err(lookup) => {
                        state.list.insert(self.deps.list_source(state.list_id()).find(&lookup).await?)
                    }
                }
            };
            if count == 0 {
                return Ok(());
            }
            let removed = state.segments()[..count].to_vec();
            let plan =
                Plan { change: Change { trim: count, ..Change::default() }, removed, ..Plan::default() };
            if self.try_commit(state, revision, plan, Txn::default()).await? {
                attempts = 1..ATTEMPTS;
            } else if attempts.next().is_none() {
                return Err(ImportError::Conflict);
            }
        }
    }

    /// Deletes the topic with all that has been imported.
    pub async fn delete(&self) -> Result<(), ImportError> {
        self.trim_before(LedgerId(u64::MAX)).await?;
        self.update(|state| state.side.clear()).await?;
        let txn = Txn {
            compares: self.deps.guard.clone(),
            ops: vec![Op::delete(self.deps.keys.topic(&self.topic))],
        };
        match self.deps.meta.txn(txn).await? {
            TxnOutcome::Committed(_) => Ok(()),
            TxnOutcome::CompareFailed => Err(ImportError::Conflict),
        }
    }

    /// `plan` may also change the state directly. It returns `None` after a conflict.
    async fn commit(&self, with: &Txn, plan: impl Fn(&mut State) -> Option<Plan>) -> Result<(), ImportError> {
        for _ in 0..ATTEMPTS {
            let (mut state, revision) = self.read().await?;
            let plan = plan(&mut state).ok_or(ImportError::Conflict)?;
            if self.try_commit(state, revision, plan, with.clone()).await? {
                return Ok(());
            }
        }
        Err(ImportError::Conflict)
    }

    /// Returns false if a condition has failed.
    async fn try_commit(
        &self,
        state: State,
        revision: Revision,
        plan: Plan,
        mut txn: Txn,
    ) -> Result<bool, ImportError> {
        let deps = &self.deps;
        let key = deps.keys.topic(&self.topic);
        let now_ms = deps.clock.wall_ms();
        let mut next = state.clone();
        next.apply(&plan.change);
        txn.compares.extend(deps.guard.iter().cloned());
        txn.compares.push(Compare::ModRevision(key.clone(), revision));
        txn.ops.extend(list_writes::ops(&deps.keys, &state, &next, &plan.change, 0));
        txn.ops.push(Op::put(key, record::encode(&next, Rng::from_system().next_u64())));
        let mut ledgers = plan.removed_side;
        let mut objects = Vec::new();
        for segment in &plan.removed {
            let (garbage, is_on_bookies) = segment.offload.remove(now_ms, removal_grace_ms(deps));
            objects.extend(garbage.map(|garbage| (segment.offload.key_ledger(segment.id()), garbage)));
            ledgers.extend(is_on_bookies.then(|| segment.ledger().clone()));
        }
        for (ledger, garbage) in unreferenced(objects, next.segments().iter().map(|segment| &segment.offload))
        {
            txn.ops.push(Op::put(
                deps.keys.object_garbage(garbage.attempt.0),
                garbage.encode(state.topic_id, ledger),
            ));
        }
        for ledger in &ledgers {
            txn.ops.push(Op::put(
                deps.keys.tombstone(ledger.id),
                record::encode_tombstone(ledger, state.topic_id, now_ms),
            ));
        }
        let bytes = txn.bytes();
        if deps.meta.txn(txn).await? == TxnOutcome::CompareFailed {
            return Ok(false);
        }
        if !ledgers.is_empty() {
            delete_ledgers(deps, ledgers);
        }
        deps.meta.pace(bytes).await;
        Ok(true)
    }
}

/// One change of an imported topic.
#[derive(Default)]
struct Plan {
    change: Change,
    /// The ledgers that leave the log.
    removed: Vec<Segment>,
    removed_side: Vec<ClosedLedger>,
}
