//! Finds unowned bundles whose topics or cursor log still have an open ledger. The last entries of such a
//! ledger may be stored on only an ack quorum, so its recovery must not wait until a client uses the topic.
//!
//! Only an owner opens ledgers. An unowned bundle without open ledgers therefore stays that way until its
//! epoch changes, and is checked only when its assignment changes.
//!
//! This broker's own bundles are scanned too. A bundle may have been acquired to serve one topic while other
//! topics in it still have a previous owner's ledger open. The writer epoch in their records shows this.

use geminga_broker_storage::cursor::ledger_list::Chain;
use geminga_broker_storage::managed_ledger::record as topic_record;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Record, list_all_keys};
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use std::collections::HashSet;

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

/// A bundle that a broker maintains.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedBundle {
    /// The bundle.
    pub bundle: Bundle,
    /// The epoch of the current or most recent owner.
    pub epoch: OwnerEpoch,
    /// Whether the broker owns the bundle.
    pub is_own: bool,
}

/// Checks whether a previous owner left ledgers open in a bundle.
///
/// A loaded topic does not count: it may have resumed its ledger, which leaves the old epoch in its record.
pub async fn find(
    store: &dyn MetadataStore,
    keys: &Keys,
    assigned: AssignedBundle,
    is_loaded: impl Fn(&TopicName) -> bool,
) -> Result<Option<Orphan>, MetaError> {
    let AssignedBundle { bundle, epoch, is_own } = assigned;
    // Ledgers that the current owner opened are in use, not orphaned.
    let before = if is_own { epoch } else { OwnerEpoch(u64::MAX) };
    if before <= OwnerEpoch(1) {
        return Ok(None);
    }
    let pick = |record: &Record| open_topic(keys, record, before).filter(|name| !(is_own && is_loaded(name)));
    let topics = topics_of(store, keys, &bundle, pick).await?;
    // The cursor log of an owned bundle needs no check: the owner opens it when it surveys the bundle.
    let is_clean = topics.is_empty() && (is_own || !cursor_log_is_open(store, keys, &bundle).await?);
    Ok((!is_clean).then_some(Orphan { bundle, topics }))
}

/// Returns the cursor logs whose bundle has no epoch counter, which an interrupted split leaves behind.
pub async fn unused_cursor_logs(
    store: &dyn MetadataStore,
    keys: &Keys,
    only: Option<&NamespaceName>,
) -> Result<Vec<Bundle>, MetaError> {
    let (logs, counters) = match only {
        Some(namespace) => (keys.cursor_logs_prefix(namespace), keys.bundles_prefix(namespace)),
        None => (keys.all_cursor_logs_prefix(), keys.all_bundles_prefix()),
    };
    let logs = list_all_keys(store, &logs).await?;
    let counters = list_all_keys(store, &counters).await?;
    let used: HashSet<Bundle> =
        counters.iter().filter_map(|record| keys.bundle_of_key(&record.key)).collect();
    let bundles = logs.iter().filter_map(|record| keys.bundle_of_cursor_log_key(&record.key));
    Ok(bundles.filter(|bundle| !used.contains(bundle)).collect())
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
    let mut after = range.after.clone();
    let mut picked = Vec::new();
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
