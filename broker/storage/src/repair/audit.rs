//! The replica audit: checks whether the last repair round's result still holds right now.
//!
//! Repair can afford to wait for leases and watches. An operator who is about to remove another disk cannot,
//! so the cluster is reported as fully replicated only after these live checks:
//!
//! | Checked, in this order | Detects |
//! |---|---|
//! | Every bookie that the round relied on | A bookie that died or hangs while its lease is still valid |
//! | Ledger records | An open ledger with a vacant slot; a ledger just closed with missing copies |
//! | The ensemble of each open ledger | Last entries that have not reached every member |
//! | Bookie records | Changes that no watch has delivered |
//!
//! Bookie records come last, because a bookie registers any corruption before it responds. The audit changes
//! nothing. If a check cannot be made, the cluster does not count as fully replicated.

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

/// Timeout of each check. A slower bookie counts as unreachable; a slower metadata store makes the result
/// unknown.
const PATIENCE: Duration = Duration::from_secs(2);
const METADATA: &str = "metadata";
/// The ledger named in the liveness probe. Any id works: the response comes from the expected incarnation,
/// and only after its journal holds all earlier writes.
const ASKED_FOR: LedgerId = LedgerId(0);
/// Number of open ledgers that are checked concurrently.
const AT_ONCE: usize = 16;
/// Delays before bookies are asked again for entries that may have been in flight.
const ON_THEIR_WAY: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(180), Duration::from_millis(800)];

/// A replica audit, with the services that it queries.
pub struct RollCall<'r> {
    /// Calls to bookies.
    pub rpc: &'r dyn BookieRpc,
    /// The metadata store.
    pub metadata: &'r dyn MetadataStore,
    /// Metadata key layout.
    pub keys: &'r Keys,
}

impl RollCall<'_> {
    /// The last round's stats, updated with the first problem that the live checks find.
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
        // Probe again: the ledger check may have been slow, or may have failed because a bookie just went
        // down.
        self.stores(&standings, figures).await;
        ledgers?;
        figures.looking |=
            !standings.hold_for(in_time(METADATA, registry::list(self.metadata, self.keys)).await?);
        Ok(())
    }

    /// Probes the bookies, and adds those that do not respond to the unreachable ones.
    async fn stores(&self, standings: &Standings, figures: &mut Figures) {
        let silent = standings.all(Standing::Sound).map(|store| async move {
            let answer = tokio::time::timeout(PATIENCE, self.rpc.stat(&store, ASKED_FOR)).await;
            (!matches!(answer, Ok(Ok(_) | Err(ControlError::Tombstoned)))).then_some(store.id)
        });
        figures.away.extend(join_all(silent).await.into_iter().flatten());
    }

    /// Checks the ledger records, and stops after the first page with an under-replicated ledger.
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

    /// Counts and lists the open ledgers in which an ensemble member stays behind.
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
