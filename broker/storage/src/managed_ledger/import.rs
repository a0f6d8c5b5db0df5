//! Writes a topic from a backup, before any broker can load it.
//!
//! Each ledger is written like a side ledger and then listed in one transaction, so an interruption leaves only whole
//! ledgers. It is stored under a new id, and keeps its old one in positions.

use super::deps::Deps;
use super::list_writes;
use super::record::{self, RecordError};
use super::side::{FinishedSide, Purpose, SideError, SideFactory, SideWriter};
use super::state::{Change, Segment, State};
use super::topic_ids::RaiseError;
use bytes::Bytes;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::ledgers::{NewEntry, StorageClass, Target};
use geminga_bookie_client::record::{LedgerAttributes, LedgerKind};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn, TxnOutcome};
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use std::collections::VecDeque;

/// Entries are sent in batches of this size.
const BATCH_BYTES: usize = 1 << 20;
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
        let (deps, key) = (&self.deps, self.deps.keys.topic(&self.topic));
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
        let mut ledger = ImportedLedger {
            writer: factory.create_above(above).await?,
            next: Position::new(position.ledger, EntryId(0)),
            first: entry.header,
            last_ms: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            in_flight: VecDeque::new(),
            // An acknowledgement from object storage takes far longer.
            in_flight_max: if self.target.class() == StorageClass::Object { 32 } else { 2 },
        };
        ledger.append(position, entry).await.map(|()| ledger)
    }

    /// Adds a ledger to the end of the log.
    pub async fn add(&self, ledger: ImportedLedger) -> Result<(), ImportError> {
        let (id, first, last_ms) = (ledger.id(), ledger.first, ledger.last_ms);
        // Only the closed ledger is used, not its description as a side ledger.
        let done = ledger.close(EntryId(0), Bytes::new()).await?;
        let closed = &done.side.ledger;
        let segment = Segment::new(closed.clone(), first.first_index, first.timestamp_ms, last_ms);
        let mut segment = segment.ok_or(ImportError::Conflict)?;
        segment.restored_id = Some(id);
        self.commit(&done, |state| {
            if state.segments().last().is_some_and(|last| last.id() >= id || last.ledger().id >= closed.id) {
                return None;
            }
            state.last = Some(Position::new(id, segment.last()));
            state.restored_through = state.restored_through.max(Some(closed.id));
            state.next_ordinal += 1;
            state.list.push(segment.clone());
            Some(Change { layout: state.list.plan_pages(), ..Change::default() })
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
        self.commit(&done, |state| state.side.is_empty().then(|| change.clone())).await
    }

    async fn commit(
        &self,
        done: &FinishedSide,
        plan: impl Fn(&mut State) -> Option<Change>,
    ) -> Result<(), ImportError> {
        let (deps, key) = (&self.deps, self.deps.keys.topic(&self.topic));
        for _ in 0..ATTEMPTS {
            let (mut state, revision) = self.read().await?;
            let change = plan(&mut state).ok_or(ImportError::Conflict)?;
            let (mut next, mut txn) = (state.clone(), done.close.clone());
            next.apply(&change);
            txn.compares.extend(deps.guard.iter().cloned());
            txn.compares.push(Compare::ModRevision(key.clone(), revision));
            txn.ops.extend(list_writes::ops(&deps.keys, (&state, &next), &change, 0));
            txn.ops.push(Op::put(&key, record::encode(&next, Rng::from_system().next_u64())));
            let bytes = txn.bytes();
            if deps.meta.txn(txn).await? != TxnOutcome::CompareFailed {
                deps.meta.pace(bytes).await;
                return Ok(());
            }
        }
        Err(ImportError::Conflict)
    }
}

/// A ledger that is being imported. If it is dropped, it is deleted.
pub struct ImportedLedger {
    writer: SideWriter,
    next: Position,
    first: Header,
    last_ms: u64,
    batch: Vec<NewEntry>,
    batch_bytes: usize,
    /// The number of entries in each batch that may not be durable yet.
    in_flight: VecDeque<u64>,
    in_flight_max: usize,
}

impl ImportedLedger {
    /// The ledger's id in the backup.
    #[must_use]
    pub fn id(&self) -> LedgerId {
        self.next.ledger
    }

    /// Appends the next entry.
    pub async fn append(&mut self, position: Position, entry: NewEntry) -> Result<(), ImportError> {
        if position != self.next {
            return Err(ImportError::Order(position));
        }
        (self.next.entry, self.last_ms) = (position.entry.next(), entry.header.timestamp_ms);
        self.batch_bytes += geminga_bookie_client::entry::HEADER_LEN + entry.payload.len();
        self.batch.push(entry);
        if self.batch_bytes >= BATCH_BYTES { self.send().await } else { Ok(()) }
    }

    async fn send(&mut self) -> Result<(), ImportError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.in_flight.truncate(self.in_flight_max - 1);
        self.in_flight.push_front(batch.len() as u64);
        Ok(self.writer.append_entries(batch, self.in_flight.iter().sum()).await?)
    }

    async fn close(mut self, footer: EntryId, summary: Bytes) -> Result<FinishedSide, ImportError> {
        if !self.batch.is_empty() {
            self.send().await?;
        }
        Ok(self.writer.close(Purpose::Compacted, footer, summary).await?)
    }
}
