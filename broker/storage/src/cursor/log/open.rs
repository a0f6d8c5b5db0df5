//! Opens a cursor log: recovers the ledger that the previous owner left open, then replays all ledgers. If
//! any entry is unreadable, the open fails and the caller retries.

use super::deps::{ATTEMPTS, BACKOFF, Deps};
use super::parts::Joiner;
use super::salvage;
use crate::cursor::ledger_list::{Chain, ChainError};
use crate::cursor::log_state::{Cursors, Replay, ReplayError};
use geminga_bookie_client::entry::Kind;
use geminga_bookie_client::ledgers::{Ledgers, ReadError, RecoverError, Recovered};
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn, TxnOutcome};
use geminga_common::names::Bundle;

const READ_BYTES_MAX: usize = 4 << 20;

/// Why a log could not be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// The metadata record that lists the cursor log's ledgers cannot be decoded.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// Recovery of the ledger that the previous owner left open failed.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// An entry cannot be read.
    #[error("cannot read cursor log ledger {ledger}: {error}")]
    Read {
        /// The cursor log ledger that cannot be read.
        ledger: LedgerId,
        /// Why the read of the ledger failed.
        error: ReadError,
    },
    /// The kind in an entry's header says that it is not a cursor log entry.
    #[error("entry {1} of ledger {0} is not a cursor log entry")]
    NotOurs(LedgerId, EntryId),
    /// The log is corrupt.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// Another owner is writing the log, or this process does not own the bundle.
    #[error("cursor log has another owner")]
    Lost,
}

/// A cursor log's state after all its ledgers were replayed.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) chain: Chain,
    /// Revision of the cursor log's metadata record. `None` if there is no record yet.
    pub(super) revision: Option<Revision>,
    pub(super) cursors: Cursors,
}

pub(super) async fn open(deps: &Deps, bundle: &Bundle) -> Result<Opened, OpenError> {
    let key = deps.keys.cursor_log(bundle);
    let mut rounds = 1..ATTEMPTS;
    loop {
        let (chain, revision) = closed_chain(deps, &key).await?;
        let replayed = replay_all(&*deps.ledgers, &chain).await;
        // Repair may have moved a ledger to other bookies during the replay. Retry with the current record.
        if matches!(replayed, Err(OpenError::Read { .. }))
            && rounds.next().is_some()
            && has_moved(deps, &key, revision).await?
        {
            continue;
        }
        let cursors = replayed_or_salvaged(deps, bundle, &chain, replayed).await?;
        return Ok(Opened { chain, revision, cursors });
    }
}

async fn has_moved(deps: &Deps, key: &str, since: Option<Revision>) -> Result<bool, OpenError> {
    Ok(deps.metadata.get(key).await?.map(|stored| stored.mod_revision) != since)
}

/// Replays the cursor log and returns its cursors. If an operator has accepted a data loss that may affect
/// the log, rebuilds the cursors from the surviving entries instead.
async fn replayed_or_salvaged(
    deps: &Deps,
    bundle: &Bundle,
    chain: &Chain,
    replayed: Result<Replay, OpenError>,
) -> Result<Cursors, OpenError> {
    if !chain.closed.iter().any(|ledger| deps.ledgers.has_accepted_loss(&ledger.view())) {
        return Ok(replayed?.finish());
    }
    let mut cursors = match replayed {
        Ok(replay) if !replay.is_cut() => replay.finish(),
        // `NoSuchEntry` means that the metadata was restored from a backup that still lists a ledger that has
        // since been deleted.
        Ok(_)
        | Err(
            OpenError::Read { error: ReadError::Lost(_) | ReadError::NoSuchEntry(_), .. }
            | OpenError::Replay(_),
        ) => {
            let found = salvage::salvage(deps, &chain.closed).await;
            found.map_err(|(ledger, error)| OpenError::Read { ledger, error })?
        }
        Err(error) => return Err(error),
    };
    salvage::add_aborted(deps, bundle, &mut cursors).await?;
    salvage::add_lost_cursors(deps, bundle, &mut cursors).await?;
    Ok(cursors)
}

/// The cursors in a log's closed ledgers. This writes nothing, so it needs no ownership of the bundle.
///
/// # Errors
/// The ledgers cannot be read completely.
pub async fn read_closed(ledgers: &dyn Ledgers, chain: &Chain) -> Result<Cursors, OpenError> {
    Ok(replay_all(ledgers, chain).await?.finish())
}

async fn replay_all(ledgers: &dyn Ledgers, chain: &Chain) -> Result<Replay, OpenError> {
    let mut replay = Replay::default();
    for ledger in &chain.closed {
        replay.begin_ledger();
        replay_ledger(ledgers, ledger, &mut replay).await?;
    }
    Ok(replay)
}

/// Recovers and closes the cursor log's open ledger, if any, and returns its ledger list and revision.
pub(super) async fn closed_chain(deps: &Deps, key: &str) -> Result<(Chain, Option<Revision>), OpenError> {
    close(deps, key, false).await
}

/// Like [`closed_chain`]. With `checks_guard`, it fences only a ledger that was listed before `deps.guard` was seen to
/// hold, so that a slow deletion cannot disturb a new log under the same key.
pub(super) async fn close(
    deps: &Deps,
    key: &str,
    checks_guard: bool,
) -> Result<(Chain, Option<Revision>), OpenError> {
    for nth in 0..ATTEMPTS {
        let Some(stored) = deps.metadata.get(key).await? else { return Ok((Chain::default(), None)) };
        let chain = Chain::decode(&stored.value)?;
        let Some(open) = chain.open else { return Ok((chain, Some(stored.mod_revision))) };
        let check = Txn { compares: deps.guard.clone(), ops: Vec::new() };
        if checks_guard && deps.metadata.txn(check).await? == TxnOutcome::CompareFailed {
            return Err(OpenError::Lost);
        }
        match deps.ledgers.recover(open).await {
            Ok(recovered) => {
                let mut next = chain.closed(recovered.closed.clone());
                next.op_id = deps.rng.lock().next_u64();
                // Store the recovered ledger as closed. The next read of the record shows if that worked.
                fold(deps, key, &next, stored.mod_revision, recovered).await?;
                continue;
            }
            // The ledger may have been closed by someone else, or recovery may succeed later. Retry, and
            // return the last attempt's error.
            Err(error) if nth + 1 == ATTEMPTS => return Err(error.into()),
            Err(error) => tracing::debug!(ledger = %open, %error, "cursor log recovery failed; retrying"),
        }
        tokio::time::sleep(BACKOFF.bound(nth)).await;
    }
    Err(OpenError::Lost)
}

async fn fold(
    deps: &Deps,
    key: &str,
    next: &Chain,
    over: Revision,
    recovered: Recovered,
) -> Result<(), OpenError> {
    let mut txn = Txn { compares: recovered.compares, ops: recovered.ops };
    txn.compares.push(Compare::ModRevision(key.to_owned(), over));
    txn.compares.extend(deps.guard.iter().cloned());
    txn.ops.push(Op::put(key, next.encode()));
    match deps.metadata.txn(txn).await {
        Ok(TxnOutcome::Committed(_) | TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn replay_ledger(
    ledgers: &dyn Ledgers,
    ledger: &ClosedLedger,
    replay: &mut Replay,
) -> Result<(), OpenError> {
    let Some(last) = ledger.last else { return Ok(()) };
    let view = ledger.view();
    let mut next = EntryId(0);
    let mut failures = 0;
    let mut joiner = Joiner::default();
    while next <= last {
        let read = ledgers.read(&view, next, last, READ_BYTES_MAX, ReadClass::CatchUp).await;
        match read {
            Ok(entries) => {
                for entry in entries {
                    if entry.header.kind != Kind::CursorLog || entry.id != next {
                        return Err(OpenError::NotOurs(ledger.id, entry.id));
                    }
                    if let Some(payload) =
                        joiner.push(entry.payload.into_bytes()).map_err(ReplayError::from)?
                    {
                        replay.entry(&payload)?;
                    }
                    next = next.next();
                }
                failures = 0;
            }
            Err(ReadError::Unavailable(_)) if failures + 1 < ATTEMPTS => {
                tokio::time::sleep(BACKOFF.bound(failures)).await;
                failures += 1;
            }
            Err(error) => return Err(OpenError::Read { ledger: ledger.id, error }),
        }
    }
    Ok(())
}
