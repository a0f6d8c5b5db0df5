//! Finds the ledgers that have entries on given bookies, by one scan of the metadata.

use super::owner_list::closed_ledgers;
use super::owner_record;
use geminga_bookie_client::placement::Scope;
use geminga_bookie_client::record::{ClosedLedger, LedgerRecord};
use geminga_bookie_client::repair::{former_holders, plan};
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Pages, Record};
use std::collections::{BTreeMap, BTreeSet};

/// Chooses one of a closed ledger's bookies, given the name of its topic or bundle.
pub(super) type Selector<'s> = &'s (dyn Fn(&str, &ClosedLedger) -> Option<BookieRef> + Sync);

/// The ledgers on one bookie.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Holdings {
    /// The number of closed ledgers.
    pub ledgers: u64,
    /// The bookie's share of the closed ledgers, in bytes.
    pub bytes: u64,
    /// The number of ledgers that their topics or cursor logs have not closed yet.
    pub open: u64,
    /// The topic or bundle of one of the open ledgers.
    pub open_owner: Option<String>,
    /// The largest ensemble size of the ledgers, by the namespace whose bookie groups confine them.
    pub ensembles: BTreeMap<Option<String>, u32>,
}

impl Holdings {
    fn note_ensemble(&mut self, ledger: Scope<'_>) {
        let namespace = ledger.is_confined().then(|| ledger.namespace().to_owned());
        let largest = self.ensembles.entry(namespace).or_default();
        *largest = ledger.quorum.ensemble().max(*largest);
    }
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Survey {
    /// The ledgers on each of the bookies.
    pub holdings: BTreeMap<BookieRef, Holdings>,
    /// The key of a record that could not be decoded, and may therefore name any bookie.
    pub unreadable: Option<String>,
    /// The keys of the topic and cursor log records that list the closed ledgers.
    pub(super) owners: BTreeSet<String>,
}

impl Survey {
    /// Scans all ledger, topic and cursor log records.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub async fn of(
        bookies: impl IntoIterator<Item = BookieRef>,
        store: &dyn MetadataStore,
        keys: &Keys,
    ) -> Result<Self, MetaError> {
        Self::selecting(bookies, store, keys, None).await
    }

    /// As [`Self::of`]. With a selector, a closed ledger counts only for the bookie that it returns.
    pub(super) async fn selecting(
        bookies: impl IntoIterator<Item = BookieRef>,
        store: &dyn MetadataStore,
        keys: &Keys,
        select: Option<Selector<'_>>,
    ) -> Result<Self, MetaError> {
        let holdings = bookies.into_iter().map(|bookie| (bookie, Holdings::default())).collect();
        let mut survey = Self { holdings, ..Self::default() };
        let mut open = BTreeMap::new();
        // Ledger records come first, so that a ledger that closes during the scan is found in its owner's record.
        for_each(store, &keys.ledgers_prefix(), |stored| match LedgerRecord::decode(&stored.value) {
            Ok(record) if survey.uses(&record) => drop(open.insert(record.id, record)),
            Ok(_) => {}
            Err(_) => survey.unreadable = Some(stored.key.clone()),
        })
        .await?;
        for prefix in [keys.all_topics_prefix(), keys.all_cursor_logs_prefix()] {
            let mut pages = Pages::new(store, &prefix);
            while let Some(page) = pages.next().await? {
                for owner in page {
                    match closed_ledgers(store, keys, &owner).await? {
                        Some(ledgers) => survey.add_closed(keys, &owner, ledgers, &mut open, select),
                        None => survey.unreadable = Some(owner.key),
                    }
                }
            }
        }
        // A deleted ledger may keep its record until every bookie has confirmed the deletion.
        let deleted =
            |stored: &Record| drop(keys.tombstone_of_key(&stored.key).and_then(|id| open.remove(&id)));
        for_each(store, &keys.tombstones_prefix(), deleted).await?;
        open.values().for_each(|record| survey.add_open(record));
        Ok(survey)
    }

    fn uses(&self, record: &LedgerRecord) -> bool {
        former_holders::members(&record.fragments).iter().any(|member| self.holdings.contains_key(member))
    }

    fn add_open(&mut self, record: &LedgerRecord) {
        for member in former_holders::members(&record.fragments) {
            let Some(holdings) = self.holdings.get_mut(&member) else { continue };
            holdings.open += 1;
            holdings.open_owner.get_or_insert_with(|| record.attributes.owner.clone());
            holdings.note_ensemble(Scope::of(record));
        }
    }

    fn add_closed(
        &mut self,
        keys: &Keys,
        owner: &Record,
        ledgers: Vec<ClosedLedger>,
        open: &mut BTreeMap<LedgerId, LedgerRecord>,
        select: Option<Selector<'_>>,
    ) {
        let name = owner_record::name_of(keys, &owner.key);
        for ledger in ledgers {
            open.remove(&ledger.id);
            let selected = select.map(|select| select(&name, &ledger));
            for (bookie, holdings) in &mut self.holdings {
                if selected.as_ref().is_some_and(|selected| selected.as_ref() != Some(bookie)) {
                    continue;
                }
                let Some(bytes) = share(&ledger, bookie) else { continue };
                holdings.ledgers += 1;
                holdings.bytes += bytes;
                holdings.note_ensemble(Scope { owner: &name, quorum: ledger.quorum });
                self.owners.insert(owner.key.clone());
            }
        }
    }
}

/// Estimates the bytes of a ledger that `bookie` holds. `None` if it holds no entry.
pub(super) fn share(ledger: &ClosedLedger, bookie: &BookieRef) -> Option<u64> {
    let jobs = plan::jobs_to_leave(ledger, bookie);
    let entries: u64 = jobs.iter().map(|job| job.ids.last.0 - job.ids.first.0 + 1).sum();
    let copies = u128::from(entries) * u128::from(ledger.quorum.write());
    let slots = u128::from(ledger.last?.0 + 1) * u128::from(ledger.quorum.ensemble());
    (entries > 0).then(|| (u128::from(ledger.length) * copies / slots) as u64)
}

async fn for_each(
    store: &dyn MetadataStore,
    prefix: &str,
    mut visit: impl FnMut(&Record),
) -> Result<(), MetaError> {
    let mut pages = Pages::new(store, prefix);
    while let Some(page) = pages.next().await? {
        page.iter().for_each(&mut visit);
    }
    Ok(())
}
