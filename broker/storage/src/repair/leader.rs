//! Elects the repair leader: the broker that creates the key `leader/repair` under its lease.
//!
//! The election only avoids duplicate work. Two leaders would copy the same entries twice, and the revision
//! check would let only one of them update the record.

use bytes::Bytes;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::Session;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn, TxnOutcome, WatchEvent};
use std::time::Duration;

/// Pause before the next election attempt, after a metadata error or while this broker has no confirmed
/// lease.
const PAUSE: Duration = Duration::from_secs(2);
/// Interval at which the repair leader key is checked again, in case the watch misses its deletion.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Waits until this broker is the leader. Returns the generation of the lease that holds the key; it changes
/// when that lease is lost.
pub(super) async fn elected(
    store: &dyn MetadataStore,
    keys: &Keys,
    session: &Session,
    member: &str,
    process: u64,
) -> u64 {
    loop {
        match attempt(store, keys, session, member, process).await {
            Ok(Some(generation)) => return generation,
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot elect a repair leader yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// The name of the current leader. That broker may be dead while its lease is still valid. A value in an
/// unknown format is returned unchanged, because it blocks other candidates all the same.
///
/// # Errors
/// As [`MetadataStore::get`].
pub async fn leader_name(store: &dyn MetadataStore, keys: &Keys) -> Result<Option<String>, MetaError> {
    let stored = store.get(&keys.repair_leader()).await?;
    Ok(stored.map(|stored| {
        let text = String::from_utf8_lossy(&stored.value);
        text.rsplit_once(' ').map_or(&*text, |(member, _process)| member).to_owned()
    }))
}

async fn attempt(
    store: &dyn MetadataStore,
    keys: &Keys,
    session: &Session,
    member: &str,
    process: u64,
) -> Result<Option<u64>, MetaError> {
    let key = keys.repair_leader();
    // Start the watch before the read, so that no change is missed.
    let mut watch = store.watch(&key).await?;
    let Some((lease, generation)) = session.held() else {
        tokio::time::sleep(PAUSE).await;
        return Ok(None);
    };
    let mine = Bytes::from(format!("{member} {process:016x}"));
    let put = Op::Put { key: key.clone(), value: mine.clone(), lease: Some(lease) };
    let txn = Txn { compares: vec![Compare::Absent(key.clone())], ops: vec![put] };
    if let TxnOutcome::Committed(_) = store.txn(txn).await? {
        return Ok(Some(generation));
    }
    match store.get(&key).await? {
        None => return Ok(None),
        // The leader key names this broker. Either the response to our write was lost, or the key belongs to
        // an expired lease and will disappear.
        Some(stored) if stored.value == mine => {
            return Ok(session.held().filter(|held| held.1 == generation).map(|held| held.1));
        }
        Some(_) => {}
    }
    let gone = async {
        while let Some(event) = watch.recv().await {
            if matches!(event, WatchEvent::Deleted(..) | WatchEvent::Resync) {
                return;
            }
        }
    };
    // Wait for the leader key's deletion. After a timeout too, the next attempt checks the key.
    let _late = tokio::time::timeout(RECHECK_INTERVAL, gone).await;
    Ok(None)
}
