//! Finds unowned bundles whose topics or cursor log still have an open ledger. The last entries of such a
//! ledger may be stored on only an ack quorum, so its recovery must not wait until a client uses the topic.
//!
//! Only an owner opens ledgers. An unowned bundle without open ledgers therefore stays that way until its
//! epoch changes, and is scanned once per epoch. Rendezvous hashing assigns each unowned bundle to one live
//! broker, so that brokers do not race for it.
//!
//! This broker's own bundles are scanned too. A bundle may have been acquired to serve one topic while other
//! topics in it still have a previous owner's ledger open. The writer epoch in their records shows this.

use super::record::{Owner, decode_epoch};
use geminga_broker_storage::cursor::ledger_list::Chain;
use geminga_broker_storage::managed_ledger::record as topic_record;
use geminga_common::checksum::crc32c;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Record, list_all};
use geminga_common::names::{Bundle, TopicName};
use std::collections::{HashMap, HashSet};

/// Number of topic records listed per request.
const PAGE: usize = 256;

/// A bundle with ledgers that need recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Orphan {
    /// The bundle in which a previous owner left ledgers open.
    pub bundle: Bundle,
    /// Topics whose last ledger is open.
    pub topics: Vec<TopicName>,
}

/// A bundle that a broker must check for ledgers left open: either it owns the bundle, or the bundle is
/// unowned and rendezvous hashing selects this broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedBundle {
    /// The bundle.
    pub bundle: Bundle,
    /// The epoch of the current or most recent owner.
    pub epoch: OwnerEpoch,
    is_own: bool,
}

/// Returns the `host:port` ids of the live brokers.
pub(crate) async fn live_brokers(store: &dyn MetadataStore, keys: &Keys) -> Result<Vec<String>, MetaError> {
    let live = list_all(store, &keys.live_brokers_prefix()).await?;
    Ok(live.iter().filter_map(|record| keys.live_broker_of_key(&record.key)).collect())
}

/// Returns the bundles that the broker `member` must check for ledgers left open by a previous owner.
pub async fn assigned_bundles(
    store: &dyn MetadataStore,
    keys: &Keys,
    member: &str,
) -> Result<Vec<AssignedBundle>, MetaError> {
    // For each owned bundle, whether `member` is the owner.
    let owned: HashMap<Bundle, bool> = list_all(store, &keys.all_owners_prefix())
        .await?
        .iter()
        .filter_map(|record| {
            let ours = Owner::decode(&record.value).is_ok_and(|owner| owner.member.id == member);
            Some((keys.bundle_of_owner_key(&record.key)?, ours))
        })
        .collect();
    let live = live_brokers(store, keys).await?;
    let charge = |record: &Record| {
        let bundle = keys.bundle_of_key(&record.key)?;
        let epoch = decode_epoch(&record.value).ok()?;
        let ours = owned.get(&bundle).copied();
        let is_mine = ours.unwrap_or_else(|| wins_rendezvous(&bundle, member, &live));
        is_mine.then(|| AssignedBundle { bundle, epoch, is_own: ours.is_some() })
    };
    Ok(list_all(store, &keys.all_bundles_prefix()).await?.iter().filter_map(charge).collect())
}

/// Scans for orphans: bundles in which a previous owner left ledgers open. A bundle without such ledgers is
/// not scanned again until its epoch changes.
#[derive(Debug, Default)]
pub struct OrphanScanner {
    /// Unowned bundles with no open ledger.
    clean_unowned: HashMap<Bundle, OwnerEpoch>,
    /// This broker's bundles in which no previous owner left a ledger open.
    clean_owned: HashMap<Bundle, OwnerEpoch>,
}

impl OrphanScanner {
    /// Returns the bundles in which the broker `member` must recover ledgers that a previous owner left open.
    pub async fn scan(
        &mut self,
        store: &dyn MetadataStore,
        keys: &Keys,
        member: &str,
    ) -> Result<Vec<Orphan>, MetaError> {
        let mut orphans = Vec::new();
        for AssignedBundle { bundle, epoch, is_own } in assigned_bundles(store, keys, member).await? {
            let known = if is_own { &mut self.clean_owned } else { &mut self.clean_unowned };
            if known.get(&bundle) == Some(&epoch) {
                continue;
            }
            // Ledgers that the current owner opened are in use, not orphaned.
            let before = if is_own { epoch } else { OwnerEpoch(u64::MAX) };
            let topics = topics_of(store, keys, &bundle, |record| open_topic(keys, record, before)).await?;
            // The cursor log of an owned bundle needs no check: the owner opens it with its first topic.
            if topics.is_empty() && (is_own || !cursor_log_is_open(store, keys, &bundle).await?) {
                known.insert(bundle, epoch);
            } else {
                orphans.push(Orphan { bundle, topics });
            }
        }
        Ok(orphans)
    }
}

/// Returns the cursor logs whose bundle has no epoch counter, which an interrupted split leaves behind.
pub async fn unused_cursor_logs(store: &dyn MetadataStore, keys: &Keys) -> Result<Vec<Bundle>, MetaError> {
    let logs = list_all(store, &keys.all_cursor_logs_prefix()).await?;
    let counters = list_all(store, &keys.all_bundles_prefix()).await?;
    let used: HashSet<Bundle> =
        counters.iter().filter_map(|record| keys.bundle_of_key(&record.key)).collect();
    let bundles = logs.iter().filter_map(|record| keys.bundle_of_cursor_log_key(&record.key));
    Ok(bundles.filter(|bundle| !used.contains(bundle)).collect())
}

/// Rendezvous hashing: whether `member` has the highest hash for the bundle among the live brokers. `member`
/// itself need not be in `live`.
fn wins_rendezvous(bundle: &Bundle, member: &str, live: &[String]) -> bool {
    let rank = |broker: &str| crc32c(format!("{bundle} {broker}").as_bytes());
    let own = (rank(member), member);
    live.iter().all(|other| (rank(other), other.as_str()) <= own)
}

fn open_topic(keys: &Keys, record: &Record, before: OwnerEpoch) -> Option<TopicName> {
    let (state, _) = topic_record::decode(&record.value).ok()?;
    state.open().filter(|_| state.writer_epoch < before)?;
    keys.topic_of_key(&record.key)
}

/// Calls `pick` on the record of each topic in the bundle and collects the results.
pub async fn topics_of<T>(
    store: &dyn MetadataStore,
    keys: &Keys,
    bundle: &Bundle,
    pick: impl Fn(&Record) -> Option<T>,
) -> Result<Vec<T>, MetaError> {
    let range = keys.topics_of_bundle(bundle);
    let (mut after, mut picked) = (range.after.clone(), Vec::new());
    loop {
        let page = store.list(&range.prefix, Some(&after), PAGE).await?;
        let inside = page.iter().take_while(|record| range.contains(record));
        picked.extend(inside.filter_map(&pick));
        match page.last() {
            Some(last) if page.len() == PAGE && range.contains(last) => after.clone_from(&last.key),
            _ => return Ok(picked),
        }
    }
}

async fn cursor_log_is_open(
    store: &dyn MetadataStore,
    keys: &Keys,
    bundle: &Bundle,
) -> Result<bool, MetaError> {
    let record = store.get(&keys.cursor_log(bundle)).await?;
    Ok(record.is_some_and(|record| Chain::decode(&record.value).is_ok_and(|chain| chain.open.is_some())))
}
