//! Commits one transaction on a topic record, and retries until its outcome is known.
//!
//! When a response is lost, the *same* transaction is sent again. Its conditions let it succeed at most once,
//! so a delayed first attempt either is the one that commits or fails its condition. When a condition fails,
//! the record is read back, and its op id (a random id stored with each write) shows whose write it is.
//!
//! A failed condition does not always mean another owner. The repair task replaces ensemble members of closed
//! ledgers and leaves the op id unchanged. That case is [`Outcome::Repaired`]: the caller copies the stored
//! ensembles and builds its change again.

use super::deps::Deps;
use super::record;
use super::state::State;
use geminga_common::clock::Mono;
use geminga_common::error::Coded as _;
use geminga_common::metadata::{MetaError, Revision, Txn, TxnOutcome};
use geminga_common::retry::Backoff;
use std::time::Duration;

/// Delays between attempts of a metadata request.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// A transaction on a topic's metadata record, with the details needed to find out whether it committed.
#[derive(Clone, Debug)]
pub(super) struct Transaction {
    /// The topic record's key.
    pub(super) key: String,
    /// A random id that is written into the record and identifies this write.
    pub(super) op_id: u64,
    /// Revision and `op_id` (random write id) of the topic record being replaced. `None` when the topic is
    /// being created.
    pub(super) over: Option<(Revision, u64)>,
    /// The key of the ledger record that the transaction creates, if any.
    pub(super) creates: Option<String>,
    /// Whether the transaction deletes the topic record.
    pub(super) deletes: bool,
    /// Whether to keep retrying past the deadline once an attempt has an unknown outcome.
    pub(super) no_deadline_in_doubt: bool,
    pub(super) txn: Txn,
}

/// The outcome of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// The transaction committed and is durable.
    Committed(Committed),
    /// Not written, and no delayed attempt can succeed: the repair task changed the record after our last
    /// write. Holds the current record and its revision.
    Repaired(Box<State>, Revision),
    /// A condition failed because of another writer.
    Conflict,
    /// The transaction was not committed before the retry deadline. Holds the metadata store's error.
    NotWritten(MetaError),
    /// It was still unknown at the retry deadline whether the transaction committed.
    Unknown,
}

/// The result of a committed transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Committed {
    /// Revision of the topic record.
    pub(super) record: Revision,
    /// Revision of the new ledger's record, if a ledger was created.
    pub(super) ledger: Revision,
    /// The topic record as stored, if it was read back to learn the transaction's outcome. The repair task
    /// may already have changed its ensembles.
    pub(super) stored: Option<Box<State>>,
}

impl Committed {
    fn at(revision: Revision) -> Self {
        Self { record: revision, ledger: revision, stored: None }
    }
}

/// Sends the transaction, and retries until its outcome is known, the metadata deadline passes or the
/// broker's tasks are stopped.
pub(super) async fn run(deps: &Deps, t: Transaction) -> Outcome {
    let until: Mono = deps.clock.mono() + deps.config.metadata_deadline;
    let stop = deps.tasks.token();
    let mut retries = BACKOFF.start();
    // Whether an earlier attempt may have committed, or may still commit.
    let mut in_doubt = false;
    loop {
        let error = match deps.meta.txn(t.txn.clone()).await {
            Ok(TxnOutcome::Committed(revision)) => return Outcome::Committed(Committed::at(revision)),
            Ok(TxnOutcome::CompareFailed) => match read_back(deps, &t, in_doubt).await {
                Ok(outcome) => return outcome,
                Err(error) => error,
            },
            Err(error @ (MetaError::Invalid(_) | MetaError::TooLarge(_) | MetaError::LeaseGone(_)))
                if !in_doubt =>
            {
                tracing::error!(code = %error.code(), key = %t.key, %error, "the metadata store refused a change of the topic record");
                return Outcome::NotWritten(error);
            }
            Err(error) => {
                in_doubt |= matches!(error, MetaError::Unknown(_));
                error
            }
        };
        let late = deps.clock.mono() >= until && !(in_doubt && t.no_deadline_in_doubt);
        if late || stop.is_cancelled() {
            return if in_doubt { Outcome::Unknown } else { Outcome::NotWritten(error) };
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(retries.next_delay()) => {}
        }
    }
}

/// Reads the record after a failed condition, to find out who wrote it.
async fn read_back(deps: &Deps, t: &Transaction, in_doubt: bool) -> Result<Outcome, MetaError> {
    let Some(stored) = deps.meta.get(&t.key).await? else {
        // The record is gone. If our delete may have committed, report success. Even if another owner deleted
        // the topic, that owner wrote tombstones for all its ledgers.
        let ours = t.deletes && in_doubt;
        return Ok(if ours {
            Outcome::Committed(Committed::at(Revision::default()))
        } else {
            Outcome::Conflict
        });
    };
    let Ok((state, op_id)) = record::decode(&stored.value) else { return Ok(Outcome::Conflict) };
    let state = Box::new(state);
    let revision = stored.mod_revision;
    if op_id == t.op_id {
        // The topic record's revision may come from a later repair, so read the ledger record's own revision.
        let ledger = match &t.creates {
            Some(key) => deps.meta.get(key).await?.map(|ledger| ledger.mod_revision),
            None => None,
        };
        let ledger = ledger.unwrap_or(revision);
        return Ok(Outcome::Committed(Committed { record: revision, ledger, stored: Some(state) }));
    }
    // If the revision is the expected one, another condition failed: the check of bundle ownership, or the
    // check of a ledger record.
    let moved = t.over.is_some_and(|(over, last)| op_id == last && revision != over);
    Ok(if moved { Outcome::Repaired(state, revision) } else { Outcome::Conflict })
}
