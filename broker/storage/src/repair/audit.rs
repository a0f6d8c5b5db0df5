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

use super::leader::leader_name;
use super::round::tells_of_a_lack;
use super::status::{Figures, Status};
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_bookie_client::record::LedgerRecord;
use geminga_bookie_client::registry;
use geminga_bookie_client::repair::open::behind;
use geminga_bookie_client::repair::plan::{self, Standing};
use geminga_bookie_client::repair::standing::Standings;
use geminga_bookie_client::rpc::{BookieRpc, ControlError};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Pages};
use std::fmt::Display;
use std::time::Duration;

/// A store that takes longer is away; of metadata that do, nothing is known.
const PATIENCE: Duration = Duration::from_secs(2);
const METADATA: &str = "metadata";
/// Any would do: the answer comes from that very incarnation, and only once its journal has what was admitted before.
const ASKED_FOR: LedgerId = LedgerId(0);
/// Open ledgers that are asked for at a time.
const AT_ONCE: usize = 16;
/// Pauses before members are asked again for entries that may have been on their way.
const ON_THEIR_WAY: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(180), Duration::from_millis(800)];

/// Whom to ask.
pub struct RollCall<'r> {
    /// Calls to bookies.
    pub rpc: &'r dyn BookieRpc,
    /// The metadata store.
    pub metadata: &'r dyn MetadataStore,
    /// Metadata key layout.
    pub keys: &'r Keys,
}

impl RollCall<'_> {
    /// The figures of the last round, and the first thing found that speaks against them now.
    pub async fn of(&self, status: &Status) -> Figures {
        let mut figures = status.figures();
        figures.unknown = self.check(status, &mut figures).await.err();
        figures
    }

    async fn check(&self, status: &Status, figures: &mut Figures) -> Result<(), String> {
        if !figures.leader {
            return Err(match in_time(METADATA, leader_name(self.metadata, self.keys)).await? {
                Some(member) => format!("broker {member} repairs, until its lease ends: ask there"),
                None => "no broker repairs yet".to_owned(),
            });
        }
        let Some(standings) = figures.standings.clone() else { return Ok(()) };
        self.stores(&standings, figures).await;
        if !figures.is_whole() {
            return Ok(());
        }
        let _alone = status.asking.lock().await;
        let ledgers = self.ledgers(&standings, figures).await;
        // Once more: that may have taken a while, or failed for one that has gone meanwhile.
        self.stores(&standings, figures).await;
        ledgers?;
        figures.looking |=
            !standings.hold_for(in_time(METADATA, registry::list(self.metadata, self.keys)).await?);
        Ok(())
    }

    /// Counts those that do not answer as away.
    async fn stores(&self, standings: &Standings, figures: &mut Figures) {
        let silent = standings.all(Standing::Sound).map(|store| async move {
            let answer = tokio::time::timeout(PATIENCE, self.rpc.stat(&store, ASKED_FOR)).await;
            (!matches!(answer, Ok(Ok(_) | Err(ControlError::Tombstoned)))).then_some(store.id)
        });
        figures.away.extend(join_all(silent).await.into_iter().flatten());
    }

    /// Goes through them until a page has one that is due.
    async fn ledgers(&self, standings: &Standings, figures: &mut Figures) -> Result<(), String> {
        let prefix = self.keys.ledgers_prefix();
        let mut pages = Pages::new(self.metadata, &prefix);
        while figures.is_whole() {
            let Some(page) = in_time(METADATA, pages.next()).await? else { break };
            let mut open = Vec::new();
            for stored in &page {
                let record = LedgerRecord::decode(&stored.value);
                let record = record.map_err(|_| format!("the record {} cannot be read", stored.key))?;
                match record.closed() {
                    None if tells_of_a_lack(&record) => figures.open_due += 1,
                    None => open.push((record, None)),
                    Some(closed) if plan::needs(&closed, |member| standings.of(member)).none() => {}
                    Some(_) => {
                        let tombstone =
                            in_time(METADATA, self.metadata.get(&self.keys.tombstone(record.id))).await?;
                        figures.due += u64::from(tombstone.is_none());
                    }
                }
            }
            self.tails(open, figures).await?;
        }
        Ok(())
    }

    /// Counts and names those of which a member stays behind.
    async fn tails(
        &self,
        mut open: Vec<(LedgerRecord, Option<EntryId>)>,
        figures: &mut Figures,
    ) -> Result<(), String> {
        let ask = |(record, last): (LedgerRecord, Option<EntryId>)| async move {
            let found = in_time("the bookies of an open ledger", behind(self.rpc, &record, last)).await;
            found.map(|found| found.map(|found| (record, found)))
        };
        let mut pauses = ON_THEIR_WAY.into_iter();
        let behind = loop {
            let answers = futures::stream::iter(open).map(ask).buffer_unordered(AT_ONCE);
            let behind: Vec<_> = answers.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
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
        Ok(())
    }
}

async fn in_time<T>(whom: &str, call: impl Future<Output = Result<T, impl Display>>) -> Result<T, String> {
    let answer = tokio::time::timeout(PATIENCE, call).await;
    let answer = answer.map_err(|_| format!("{whom} do not answer within {PATIENCE:?}"))?;
    answer.map_err(|error| format!("{whom} cannot be asked: {error}"))
}
