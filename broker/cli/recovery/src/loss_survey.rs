//! The survey behind `geminga admin accept-loss`: compares every ledger in the metadata with the entries that
//! survive in a standalone server's only store. Read-only.

use geminga_bookie_client::record::{ClosedLedger, DecodeError, Fragment, LedgerRecord};
use geminga_bookie_client::rpc::{BookieRef, IdRange};
use geminga_broker_storage::cursor::ledger_list::{Chain, ChainError};
use geminga_broker_storage::managed_ledger::history::Source;
use geminga_broker_storage::managed_ledger::record::{self, RecordError};
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, Incarnation, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, list_all};
use std::collections::BTreeSet;
use std::fmt;

/// Tells which entries a standalone server's bookie store still has after a data loss.
pub trait Survivors {
    /// The ranges of entry ids within `ids` that the store has or may have, ascending.
    fn present(&self, ledger: LedgerId, ids: IdRange) -> Vec<IdRange>;
    /// For an open ledger: its last present entry, and the last entry known to have existed because it was
    /// acknowledged or lay in a corrupt region.
    fn tail(&self, ledger: LedgerId) -> (Option<EntryId>, Option<EntryId>);
    /// Whether the data loss that the store knows of may include entries of this ledger.
    fn has_accepted_loss(&self, ledger: LedgerId) -> bool;
}

/// A ledger that has lost entries, or may have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerLoss {
    /// The id of the affected ledger.
    pub ledger: LedgerId,
    /// Lost entry ranges, ascending.
    pub lost: Vec<IdRange>,
    /// `Some` if the ledger was open, so that later entries may be lost too. Holds the last surviving entry,
    /// or `None` if no entry survives.
    pub open_behind: Option<Option<EntryId>>,
    /// The incarnations of the standalone server's bookie that appear in the ledger's ensembles.
    pub counts_on: BTreeSet<Incarnation>,
}

impl LedgerLoss {
    /// Number of the ledger's entries that are known to be lost.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.lost.iter().map(|run| run.last.0 - run.first.0 + 1).sum()
    }
}

/// The lost entries of one topic or cursor log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnerLoss {
    /// The topic's name, or the cursor log's key.
    pub owner: String,
    /// Whether `owner` is a cursor log, which holds subscription positions instead of messages.
    pub cursors: bool,
    /// The topic's or cursor log's ledgers that lost entries, or were open and may have.
    pub ledgers: Vec<LedgerLoss>,
}

impl OwnerLoss {
    /// Number of entries known to be lost, over all ledgers of the topic or cursor log.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.ledgers.iter().map(LedgerLoss::entries).sum()
    }
}

impl fmt::Display for OwnerLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.cursors { "cursor log" } else { "topic" };
        write!(f, "{what} {}: {} entries are known to be lost", self.owner, self.entries())?;
        for LedgerLoss { ledger, lost, open_behind, .. } in &self.ledgers {
            for run in lost {
                write!(f, "\n    {ledger}:{} to {ledger}:{}", run.first, run.last)?;
            }
            match open_behind {
                Some(Some(last)) => write!(
                    f,
                    "\n    ledger {ledger} was open: it ends at entry {last}, and any later entries are \
                     lost"
                )?,
                Some(None) => write!(f, "\n    ledger {ledger} was open: none of its entries survive")?,
                None => {}
            }
        }
        Ok(())
    }
}

/// Why the lost entries could not be determined.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// Metadata cannot be read.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// A metadata record cannot be decoded. Holds its key and the error.
    #[error("the record {0} cannot be read: {1}")]
    Record(String, String),
    /// A ledger has copies on other bookies. Repair can restore it, so no loss needs to be accepted.
    #[error(
        "ledger {0} has copies on other bookies. Start this store as a bookie of its cluster, and repair \
         will restore the missing entries"
    )]
    OtherCopies(LedgerId),
}

impl Coded for SurveyError {
    fn code(&self) -> Code {
        match self {
            Self::Metadata(error) => error.code(),
            Self::Record(..) => Code::RECORD_UNREADABLE,
            Self::OtherCopies(_) => Code::LOSS_NOT_ACCEPTED,
        }
    }
}

/// Compares every ledger in the metadata with the surviving entries. `me` returns whether an ensemble member
/// is the surveyed store.
///
/// # Errors
/// See [`SurveyError`].
pub async fn survey(
    store: &dyn MetadataStore,
    keys: &Keys,
    me: &(dyn Fn(&BookieRef) -> bool + Sync),
    left: &(dyn Survivors + Sync),
) -> Result<Vec<OwnerLoss>, SurveyError> {
    let mut all = Vec::new();
    for stored in list_all(store, &keys.all_topics_prefix()).await? {
        let failed = |error: RecordError| SurveyError::Record(stored.key.clone(), error.to_string());
        let (state, _) = record::decode(&stored.value).map_err(failed)?;
        let owner = keys.topic_of_key(&stored.key).map_or(stored.key.clone(), |name| name.to_string());
        let source = Source { meta: store, keys, nodes: None, topic: state.list_id() };
        let on_bookies = source.on_bookies(&state.list).await;
        let on_bookies =
            on_bookies.map_err(|error| SurveyError::Record(stored.key.clone(), error.to_string()))?;
        // An offloaded ledger is not lost, because it can be read from the object store.
        let closed: Vec<Held<'_>> =
            on_bookies.iter().map(|segment| (segment.ledger(), segment.offload.object().is_some())).collect();
        let open = state.open().map(|open| open.id);
        let ledgers = survey_owner(store, keys, &closed, open, me, left).await?;
        if !ledgers.is_empty() {
            all.push(OwnerLoss { owner, cursors: false, ledgers });
        }
    }
    for stored in list_all(store, &keys.all_cursor_logs_prefix()).await? {
        let failed = |error: ChainError| SurveyError::Record(stored.key.clone(), error.to_string());
        let chain = Chain::decode(&stored.value).map_err(failed)?;
        let closed: Vec<Held<'_>> = chain.closed.iter().map(|ledger| (ledger, false)).collect();
        let ledgers = survey_owner(store, keys, &closed, chain.open, me, left).await?;
        if !ledgers.is_empty() {
            all.push(OwnerLoss { owner: stored.key, cursors: true, ledgers });
        }
    }
    Ok(all)
}

/// A closed ledger on bookies, and whether it is also in the object store.
type Held<'l> = (&'l ClosedLedger, bool);

async fn survey_owner(
    store: &dyn MetadataStore,
    keys: &Keys,
    closed: &[Held<'_>],
    open: Option<LedgerId>,
    me: &(dyn Fn(&BookieRef) -> bool + Sync),
    left: &(dyn Survivors + Sync),
) -> Result<Vec<LedgerLoss>, SurveyError> {
    let mut ledgers = Vec::new();
    for (ledger, elsewhere) in closed {
        let counts_on = counted_on(ledger.id, &ledger.fragments, me)?;
        let Some(last) = ledger.last.filter(|_| !elsewhere) else { continue };
        let ids = IdRange { first: EntryId(0), last };
        let lost = gaps(ids, &left.present(ledger.id, ids));
        if !lost.is_empty() {
            ledgers.push(LedgerLoss { ledger: ledger.id, lost, open_behind: None, counts_on });
        }
    }
    let mut counts_on = BTreeSet::new();
    if let Some(ledger) = open {
        let key = keys.ledger(ledger);
        if let Some(stored) = store.get(&key).await? {
            let failed = |error: DecodeError| SurveyError::Record(key.clone(), error.to_string());
            counts_on =
                counted_on(ledger, &LedgerRecord::decode(&stored.value).map_err(failed)?.fragments, me)?;
        }
    }
    if let Some(ledger) = open.filter(|ledger| left.has_accepted_loss(*ledger)) {
        let (last, acknowledged) = left.tail(ledger);
        let known_last = last.max(acknowledged);
        let lost = known_last.map_or_else(Vec::new, |last| {
            let ids = IdRange { first: EntryId(0), last };
            gaps(ids, &left.present(ledger, ids))
        });
        ledgers.push(LedgerLoss { ledger, lost, open_behind: Some(last), counts_on });
    }
    Ok(ledgers)
}

/// Returns the incarnations of the standalone server's bookie in a ledger's ensembles. Fails if the ensembles
/// include another bookie.
fn counted_on(
    ledger: LedgerId,
    fragments: &[Fragment],
    me: &(dyn Fn(&BookieRef) -> bool + Sync),
) -> Result<BTreeSet<Incarnation>, SurveyError> {
    let members = fragments.iter().flat_map(|fragment| fragment.ensemble.iter().flatten());
    let mine = members.map(|member| me(member).then_some(member.incarnation));
    mine.collect::<Option<_>>().ok_or(SurveyError::OtherCopies(ledger))
}

/// The parts of `ids` that the ascending `runs` do not cover.
fn gaps(ids: IdRange, runs: &[IdRange]) -> Vec<IdRange> {
    let mut out = Vec::new();
    let mut next = ids.first;
    for run in runs {
        if let Some(last) = run.first.previous().filter(|last| next <= *last) {
            out.push(IdRange { first: next, last });
        }
        next = next.max(run.last.next());
    }
    if next <= ids.last {
        out.push(IdRange { first: next, last: ids.last });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_the_ids_outside_all_runs() {
        let ids = |first, last| IdRange { first: EntryId(first), last: EntryId(last) };
        assert_eq!(gaps(ids(0, 9), &[]), [ids(0, 9)]);
        assert_eq!(gaps(ids(0, 9), &[ids(0, 3), ids(6, 7)]), [ids(4, 5), ids(8, 9)]);
        assert_eq!(gaps(ids(0, 9), &[ids(0, 3), ids(4, 9)]), []);
    }
}
