//! Opens a topic: reads its record, and resumes the ledger that the previous owner left open, or else
//! recovers it and adds it to the chain. A topic without an open ledger costs one metadata read.

use super::commit::{self, Outcome};
use super::deps::Deps;
use super::event::{Events, writer_events};
use super::record::{self, RecordError};
use super::state::{Change, OpenTail, State};
use super::tail::Tail;
use super::topic_ids::RaiseError;
use geminga_bookie_client::ledgers::{RecoverError, Recovered, Resumed};
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::{Compare, MetaError, Op, Record, Revision, Txn, TxnOutcome};
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of attempts to open a topic when other writers keep changing its metadata record.
const ATTEMPTS: usize = 8;

/// What to do if the topic does not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CreateMode {
    /// Fail with [`OpenError::NotFound`].
    MustExist,
    /// Create the topic with these properties. The `Compare` conditions are checked in the creating
    /// transaction.
    CreateIfMissing(BTreeMap<String, String>, Vec<Compare>),
}

/// Why a topic could not be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// No such topic.
    #[error("topic does not exist")]
    NotFound,
    /// A condition passed in `CreateIfMissing` no longer holds. Compute the conditions again and retry.
    #[error("the topic's namespace or partitions changed while it was being created; try again")]
    CreationLost,
    /// An owner with a higher epoch wrote the record, or the record keeps changing. Look up the owner again.
    #[error("topic is owned by another broker")]
    NotOwner,
    /// Recovery of the open ledger failed. Retry later.
    #[error(transparent)]
    Recovery(RecoverError),
    /// The topic record names an open ledger that has no ledger record. This is data loss.
    #[error("the metadata record of the topic's open ledger is missing, so that ledger cannot be recovered")]
    LedgerLost,
    /// The topic record cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The metadata store failed. Retry.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// A transaction's outcome is not known; retry.
    #[error("the metadata store did not confirm whether a change of the topic was stored; try again")]
    OutcomeUnknown,
}

impl From<RaiseError> for OpenError {
    fn from(error: RaiseError) -> Self {
        match error {
            RaiseError::Record(error) => error.into(),
            RaiseError::Meta(error) => error.into(),
        }
    }
}

/// A loaded topic's record.
pub(super) struct Opened {
    pub(super) state: State,
    pub(super) revision: Revision,
    /// The random id of the write that produced this version of the record.
    pub(super) op_id: u64,
}

/// Loads the topic, or creates it if `mode` allows that.
pub(super) async fn open(
    deps: &Deps,
    topic: &TopicName,
    mode: CreateMode,
    events: &Events,
) -> Result<(Opened, Tail), OpenError> {
    let key = deps.keys.topic(topic);
    let mut rng = Rng::from_system();
    let mut lost: Option<Revision> = None;
    for _ in 0..ATTEMPTS {
        let done = match (deps.meta.get(&key).await?, &mode) {
            (Some(stored), _) => {
                let again = lost == Some(stored.mod_revision);
                lost = Some(stored.mod_revision);
                load(deps, &key, &stored, &mut rng, again, events).await?
            }
            (None, CreateMode::MustExist) => return Err(OpenError::NotFound),
            (None, CreateMode::CreateIfMissing(properties, conditions)) => {
                let created = create(deps, &key, properties.clone(), conditions, rng.next_u64()).await?;
                if created.is_none() && !conditions_hold(deps, conditions).await? {
                    return Err(OpenError::CreationLost);
                }
                created.map(|opened| (opened, Tail::default()))
            }
        };
        if let Some(opened) = done {
            return Ok(opened);
        }
    }
    Err(OpenError::NotOwner)
}

/// Loads an existing topic. Returns `None` if the record must be read again. `again` means that the previous
/// attempt saw the same revision.
async fn load(
    deps: &Deps,
    key: &str,
    stored: &Record,
    rng: &mut Rng,
    again: bool,
    events: &Events,
) -> Result<Option<(Opened, Tail)>, OpenError> {
    let (mut state, op_id) = record::decode(&stored.value)?;
    if state.writer_epoch > deps.owner_epoch {
        return Err(OpenError::NotOwner);
    }
    let Some(open) = state.open().cloned() else {
        return Ok(Some((Opened { state, revision: stored.mod_revision, op_id }, Tail::default())));
    };
    if let Some(resumed) = resume(deps, &open, events).await? {
        state.resume(resumed.last, deps.clock.wall_ms(), deps.clock.mono());
        let opened = Opened { state, revision: stored.mod_revision, op_id };
        return Ok(Some((opened, Tail::resumed(resumed, open.created_ms, &*deps.clock))));
    }
    let recovered = match deps.ledgers.recover_as(open.id, deps.ownership()).await {
        Ok(recovered) => recovered,
        // If someone else had closed the ledger, the topic record would have a new revision by now.
        Err(RecoverError::NoRecord(_)) if again => return Err(OpenError::LedgerLost),
        Err(RecoverError::NoRecord(_) | RecoverError::Superseded(_)) => return Ok(None),
        Err(RecoverError::NotOwner(_)) => return Err(OpenError::NotOwner),
        Err(RecoverError::Metadata(error)) => return Err(error.into()),
        Err(error) => return Err(OpenError::Recovery(error)),
    };
    let over = (stored.mod_revision, op_id);
    let op_id = rng.next_u64();
    let txn = fold(deps, key, &mut state, over, &recovered, op_id);
    match commit::run(deps, txn).await {
        Outcome::Committed(done) => Ok(opened(state, op_id, done).map(|opened| (opened, Tail::default()))),
        // Another owner or the repair task wrote first. Read the record again.
        Outcome::Conflict | Outcome::Repaired(..) => Ok(None),
        Outcome::NotWritten(error) => Err(error.into()),
        Outcome::Unknown => Err(OpenError::OutcomeUnknown),
    }
}

/// Resumes the open ledger, unless it is due to close anyway.
async fn resume(deps: &Deps, open: &OpenTail, events: &Events) -> Result<Option<Resumed>, MetaError> {
    let age = Duration::from_millis(deps.clock.wall_ms().saturating_sub(open.created_ms));
    if age >= deps.config.roll_age || deps.guard.is_empty() {
        return Ok(None);
    }
    deps.ledgers.resume(open.id, deps.ownership(), writer_events(events)).await
}

/// Builds the opened topic from the `state` just committed, plus any changes that repair has made since.
/// Returns `None` if the stored record differs in any other way and must be read again.
fn opened(mut state: State, op_id: u64, done: commit::Committed) -> Option<Opened> {
    let ours = done.stored.is_none_or(|stored| state.adopt(&stored));
    ours.then_some(Opened { state, revision: done.record, op_id })
}

/// Adds the recovered ledger to `state` and builds the transaction that stores it. The message index
/// continues after the ledger's last entry.
fn fold(
    deps: &Deps,
    key: &str,
    state: &mut State,
    over: (Revision, u64),
    recovered: &Recovered,
    op_id: u64,
) -> commit::Transaction {
    let now = deps.clock.wall_ms();
    let change = Change { close: Some((recovered.closed.clone(), now)), ..Change::default() };
    state.apply(&change);
    if let Some(last) = &recovered.last_header {
        state.continue_after(last);
    }
    state.writer_epoch = deps.owner_epoch;
    let mut compares = deps.guard.clone();
    compares.push(Compare::ModRevision(key.to_owned(), over.0));
    compares.extend(recovered.compares.iter().cloned());
    let mut ops = vec![Op::put(key, record::encode(state, op_id))];
    ops.extend(recovered.ops.iter().cloned());
    if recovered.closed.last.is_none() {
        let tombstone = record::encode_tombstone(&recovered.closed, state.topic_id, now);
        ops.push(Op::put(deps.keys.tombstone(recovered.closed.id), tombstone));
    }
    commit::Transaction {
        key: key.to_owned(),
        op_id,
        over: Some(over),
        creates: None,
        deletes: false,
        no_deadline_in_doubt: false,
        txn: Txn { compares, ops },
    }
}

/// Whether all of the conditions hold now.
async fn conditions_hold(deps: &Deps, conditions: &[Compare]) -> Result<bool, MetaError> {
    let txn = Txn { compares: conditions.to_vec(), ops: Vec::new() };
    Ok(matches!(deps.meta.txn(txn).await?, TxnOutcome::Committed(_)))
}

/// Creates a topic with no ledgers. Returns `None` if a condition failed.
async fn create(
    deps: &Deps,
    key: &str,
    properties: BTreeMap<String, String>,
    conditions: &[Compare],
    op_id: u64,
) -> Result<Option<Opened>, OpenError> {
    let id = deps.topic_ids.next(&*deps.meta, &deps.keys).await?;
    let mut state = State::new(id, properties, deps.clock.wall_ms());
    state.writer_epoch = OwnerEpoch(deps.owner_epoch.0);
    let mut compares = deps.guard.clone();
    compares.extend(conditions.iter().cloned());
    compares.push(Compare::Absent(key.to_owned()));
    let ops = vec![Op::put(key, record::encode(&state, op_id))];
    let txn = commit::Transaction {
        key: key.to_owned(),
        op_id,
        over: None,
        creates: None,
        deletes: false,
        no_deadline_in_doubt: false,
        txn: Txn { compares, ops },
    };
    match commit::run(deps, txn).await {
        Outcome::Committed(done) => Ok(opened(state, op_id, done)),
        Outcome::Conflict | Outcome::Repaired(..) => Ok(None),
        Outcome::NotWritten(error) => Err(error.into()),
        Outcome::Unknown => Err(OpenError::OutcomeUnknown),
    }
}
