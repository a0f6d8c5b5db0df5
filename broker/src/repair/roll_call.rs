//! Whether what the last round found holds at this moment. Repair can wait for leases, watches and owners; whoever is about to take another
//! disk away cannot, and so nothing that is only remembered counts for `whole`:
//!
//! | asked, in this order | since the round does not know of |
//! |---|---|
//! | every store that it counted on | one that died or hangs while its lease stands |
//! | the records of ledgers | an open one that went on without a member; one that has just closed short |
//! | the members of each open ledger | a tail that its writer did not bring to all of them |
//! | the records of bookies | what a watch has not told, or never will. Last: a store that has answered has registered its damage |
//!
//! Nothing is changed or repaired from here. What cannot be asked is not whole.

use super::round::{PAGE, tells_of_a_lack};
use super::{Figures, Status};
use futures::StreamExt as _;
use futures::future::join_all;
use geminga_bookie_client::record::LedgerRecord;
use geminga_bookie_client::registry;
use geminga_bookie_client::repair::open::Inquiry;
use geminga_bookie_client::repair::plan::{self, Standing};
use geminga_bookie_client::repair::standing::Standings;
use geminga_bookie_client::rpc::{BookieRef, BookieRpc, ControlError};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use std::time::Duration;

/// A store that takes longer is away; of metadata that do, nothing is known.
const PATIENCE: Duration = Duration::from_secs(2);
/// Any would do: the answer comes from that very incarnation, and only once its journal has what was admitted before.
const ASKED_FOR: LedgerId = LedgerId(0);
/// Open ledgers that are asked for at a time.
const AT_ONCE: usize = 16;
/// Pauses before members are asked again for entries that may have been on their way.
const ON_THEIR_WAY: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(180), Duration::from_millis(800)];

/// Whom to ask.
pub(crate) struct RollCall<'r> {
    pub(crate) rpc: &'r dyn BookieRpc,
    pub(crate) metadata: &'r dyn MetadataStore,
    pub(crate) keys: &'r Keys,
}

impl RollCall<'_> {
    /// The figures of the last round, and the first thing found that speaks against them now.
    pub(crate) async fn of(&self, status: &Status) -> Figures {
        let mut figures = status.figures();
        let Some(standings) = figures.standings.clone() else { return figures };
        let silent = standings.all(Standing::Sound).map(|store| self.silent(store));
        figures.away.extend(join_all(silent).await.into_iter().flatten().map(|store| store.id));
        figures.away.sort_unstable();
        if figures.is_whole() {
            let _alone = status.asking.lock().await;
            figures.unknown = self.records(&standings, &mut figures).await.err();
        }
        figures
    }

    async fn silent(&self, store: BookieRef) -> Option<BookieRef> {
        let answer = tokio::time::timeout(PATIENCE, self.rpc.stat(&store, ASKED_FOR)).await;
        (!matches!(answer, Ok(Ok(_) | Err(ControlError::Tombstoned)))).then_some(store)
    }

    /// Goes through ledgers until a page has one that is due, then holds the bookies against the round's.
    async fn records(&self, standings: &Standings, figures: &mut Figures) -> Result<(), String> {
        let (prefix, mut after) = (self.keys.ledgers_prefix(), None::<String>);
        while figures.is_whole() {
            let page = in_time(self.metadata.list(&prefix, after.as_deref(), PAGE)).await?;
            let Some(last) = page.last() else { break };
            after = Some(last.key.clone());
            let mut open = Vec::new();
            for stored in &page {
                let record = LedgerRecord::decode(&stored.value);
                let record = record.map_err(|_| format!("the record {} cannot be read", stored.key))?;
                match record.closed() {
                    None if tells_of_a_lack(&record) => figures.open_due += 1,
                    None => open.push((record, None)),
                    Some(closed) if plan::needs(&closed, |member| standings.of(member)).none() => {}
                    Some(_) => {
                        let tombstone = in_time(self.metadata.get(&self.keys.tombstone(record.id))).await?;
                        figures.due += u64::from(tombstone.is_none());
                    }
                }
            }
            self.tails(open, figures).await;
        }
        figures.looking |= !standings.hold_for(in_time(registry::list(self.metadata, self.keys)).await?);
        Ok(())
    }

    /// Counts and names those of which a member stays behind.
    async fn tails(&self, mut open: Vec<(LedgerRecord, Option<EntryId>)>, figures: &mut Figures) {
        let (inquiry, mut pauses) = (&Inquiry::new(self.rpc), ON_THEIR_WAY.into_iter());
        let ask = |(record, last): (LedgerRecord, Option<EntryId>)| async move {
            inquiry.behind(&record, last).await.map(|found| (record, found))
        };
        let behind = loop {
            let answers = futures::stream::iter(open).map(ask).buffer_unordered(AT_ONCE);
            let behind: Vec<_> = answers.filter_map(std::future::ready).collect().await;
            let Some(pause) = pauses.next().filter(|_| !behind.is_empty()) else { break behind };
            tokio::time::sleep(pause).await;
            open = behind.into_iter().map(|(record, (_, last))| (record, Some(last))).collect();
        };
        for (record, (member, last)) in behind {
            let (bookie, owner) = (member.id, &record.attributes.owner);
            let why = format!(
                "{bookie} is not known to have all up to entry {last} of this open ledger of {owner}; if its broker has died, \
                 another closes it for repair about a minute later"
            );
            figures.open_due += 1;
            figures.stuck.insert(record.id, why);
        }
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, MetaError>>) -> Result<T, String> {
    let answer = tokio::time::timeout(PATIENCE, call).await;
    let answer = answer.map_err(|_| format!("metadata do not answer within {PATIENCE:?}"))?;
    answer.map_err(|error| format!("metadata cannot be read: {error}"))
}
