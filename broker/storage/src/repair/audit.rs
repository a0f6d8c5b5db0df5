//! The replica audit: checks whether the result of the last repair round (scan of the ledgers) still holds
//! right now.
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
use super::round::lacks_copies;
use super::status::{RepairStats, Status};
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_bookie_client::record::LedgerRecord;
use geminga_bookie_client::registry;
use geminga_bookie_client::repair::open_ledgers::lagging_member;
use geminga_bookie_client::repair::plan::{self, MemberStatus};
use geminga_bookie_client::repair::status::BookieStatuses;
use geminga_bookie_client::rpc::{BookieRpc, ControlError};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Pages};
use std::fmt::Display;
use std::time::Duration;

/// Timeout of each check. A slower bookie counts as unreachable; a slower metadata store makes the result
/// unknown.
const TIMEOUT: Duration = Duration::from_secs(2);
const METADATA: &str = "the metadata store";
/// The ledger id in the request that checks whether a bookie is alive. Any id works: the response comes from
/// the expected incarnation, and only after its journal holds all earlier writes.
const PROBE_LEDGER: LedgerId = LedgerId(0);
/// Number of open ledgers that are checked concurrently.
const CONCURRENCY: usize = 16;
/// Delays before bookies are asked again for entries that may have been in flight.
const RECHECK_DELAYS: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(180), Duration::from_millis(800)];

/// A live check of whether all ledgers are fully replicated. Holds the services that it queries.
pub struct ReplicaAudit<'r> {
    /// The RPC client for bookies.
    pub rpc: &'r dyn BookieRpc,
    /// The metadata store.
    pub metadata: &'r dyn MetadataStore,
    /// Builds the keys of records in the metadata store.
    pub keys: &'r Keys,
}

impl ReplicaAudit<'_> {
    /// The last repair scan's stats, updated with the first problem that the live checks find.
    pub async fn run(&self, status: &Status) -> RepairStats {
        let mut stats = status.stats();
        stats.unknown = self.check(status, &mut stats).await.err();
        stats
    }

    async fn check(&self, status: &Status, stats: &mut RepairStats) -> Result<(), String> {
        if !stats.leader {
            return Err(match with_timeout(METADATA, leader_name(self.metadata, self.keys)).await? {
                Some(member) => {
                    format!(
                        "broker {member} is the repair leader until its lease expires; query its HTTP port"
                    )
                }
                None => "no repair leader has been elected yet".to_owned(),
            });
        }
        let Some(statuses) = stats.statuses.clone() else { return Ok(()) };
        self.probe_bookies(&statuses, stats).await;
        if !stats.is_fully_replicated() {
            return Ok(());
        }
        let _alone = status.audit_lock.lock().await;
        let ledgers = self.ledgers(&statuses, stats).await;
        // Probe again: the ledger check may have been slow, or may have failed because a bookie just went
        // down.
        self.probe_bookies(&statuses, stats).await;
        ledgers?;
        stats.scanning |= !statuses
            .still_valid_for(with_timeout(METADATA, registry::list(self.metadata, self.keys)).await?);
        Ok(())
    }

    /// Probes the bookies, and adds those that do not respond to the unreachable ones.
    async fn probe_bookies(&self, statuses: &BookieStatuses, stats: &mut RepairStats) {
        let silent = statuses.all(MemberStatus::Healthy).map(|store| async move {
            let answer = tokio::time::timeout(TIMEOUT, self.rpc.stat(&store, PROBE_LEDGER)).await;
            (!matches!(answer, Ok(Ok(_) | Err(ControlError::Tombstoned)))).then_some(store.id)
        });
        stats.unreachable.extend(join_all(silent).await.into_iter().flatten());
    }

    /// Checks the ledger records, and stops after the first page with an under-replicated ledger.
    async fn ledgers(&self, statuses: &BookieStatuses, stats: &mut RepairStats) -> Result<(), String> {
        let prefix = self.keys.ledgers_prefix();
        let mut pages = Pages::new(self.metadata, &prefix);
        while stats.is_fully_replicated() {
            let Some(page) = with_timeout(METADATA, pages.next()).await? else { break };
            let mut open = Vec::new();
            for stored in &page {
                let record = LedgerRecord::decode(&stored.value);
                let record = record.map_err(|_| format!("the record {} cannot be read", stored.key))?;
                match record.closed() {
                    None if lacks_copies(&record) => stats.open_due += 1,
                    None => open.push((record, None)),
                    Some(closed) if plan::needs(&closed, |member| statuses.of(member)).none() => {}
                    Some(_) => {
                        let tombstone =
                            with_timeout(METADATA, self.metadata.get(&self.keys.tombstone(record.id)))
                                .await?;
                        stats.due += u64::from(tombstone.is_none());
                    }
                }
            }
            self.check_tails(open, stats).await?;
        }
        Ok(())
    }

    /// Counts and lists the open ledgers in which an ensemble member still lacks entries after several
    /// checks.
    async fn check_tails(
        &self,
        mut open: Vec<(LedgerRecord, Option<EntryId>)>,
        stats: &mut RepairStats,
    ) -> Result<(), String> {
        let ask = |(record, last): (LedgerRecord, Option<EntryId>)| async move {
            let found =
                with_timeout("the bookies of an open ledger", lagging_member(self.rpc, &record, last)).await;
            found.map(|found| found.map(|found| (record, found)))
        };
        let mut pauses = RECHECK_DELAYS.into_iter();
        let behind = loop {
            let answers = futures::stream::iter(open).map(ask).buffer_unordered(CONCURRENCY);
            let behind: Vec<_> = answers.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
            let Some(pause) = pauses.next().filter(|_| !behind.is_empty()) else { break behind };
            tokio::time::sleep(pause).await;
            open = behind.into_iter().map(|(record, (_, last))| (record, Some(last))).collect();
        };
        for (record, (member, last)) in behind {
            let bookie = member.id;
            let owner = &record.attributes.owner;
            let why = format!(
                "{bookie} has not confirmed all entries up to {last} of this open ledger of {owner}. If \
                 the owning broker has died, another broker closes the ledger for repair in about a minute"
            );
            stats.open_due += 1;
            stats.stuck.insert(record.id, why);
        }
        Ok(())
    }
}

async fn with_timeout<T>(
    target: &str,
    call: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, String> {
    let answer = tokio::time::timeout(TIMEOUT, call).await;
    let answer = answer.map_err(|_| format!("no response from {target} within {TIMEOUT:?}"))?;
    answer.map_err(|error| format!("cannot query {target}: {error}"))
}
