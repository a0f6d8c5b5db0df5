//! Detects two processes that run copies of one store, for example after a machine or volume was cloned.
//! Clients cannot distinguish them, and each would answer `NotFound` for entries that the other acknowledged.
//!
//! - If the second starts while the first holds its lease, it finds the liveness key ([`wait_for_name`]). It
//!   waits for the lease to expire and is refused otherwise. The first is unaffected.
//! - If the second registers anyway (the first was paused, or both started at once), both have lost data. The
//!   first sees that start in its metadata record, sets DataLoss there and exits. The second sees that state,
//!   restarts in it and is repaired.
//! - If two different stores register under one name, the earlier one sees another incarnation in its record.
//!   It restarts and is refused while the later one is alive.
//!
//! A running store does not treat the liveness key as evidence of a duplicate, because restored metadata
//! contains the keys of its own former processes.

use super::NodeError;
use super::registration::{amend, with_retries};
use geminga_bookie_client::registry::record::{BookieRecord, LiveRecord, NodeState};
use geminga_common::ids::{BookieId, Incarnation};
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;

/// Timeout for connecting to another process that is registered under this bookie's name, to see if it is
/// alive. After a timeout, it is assumed to be alive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until no other live process holds the bookie name `id`. Fails if one still does after twice `ttl`.
pub(super) async fn wait_for_name(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    mine: &LiveRecord,
    ttl: Duration,
) -> Result<(), NodeError> {
    let mut since = None;
    let mut logged = false;
    with_retries(async || {
        // If the read fails, restart the wait for the other process's lease to expire: after an outage, etcd
        // restarts every lease, including those of dead processes.
        let stored = meta.get(&keys.live_bookie(id)).await.inspect_err(|_| since = None)?;
        let waited = since.get_or_insert_with(tokio::time::Instant::now).elapsed();
        let Some(stored) = stored else { return Ok(Some(())) };
        // If the liveness key's value does not decode, assume that its process is alive until the lease
        // expires.
        let other = LiveRecord::decode(&stored.value).ok();
        if let Some(other) = &other
            && !may_live(other, mine).await
        {
            return Ok(Some(()));
        }
        if waited >= ttl * 2 {
            return Err(match other.filter(|other| other.incarnation == mine.incarnation) {
                Some(twin) => NodeError::CloneRunning { id: id.to_string(), address: twin.address },
                None => NodeError::NameTaken(id.to_string()),
            });
        }
        if !std::mem::replace(&mut logged, true) {
            tracing::info!(
                bookie = %id, address = other.as_ref().map(|other| other.address.as_str()),
                "another process holds this bookie's name; waiting for its lease to expire"
            );
        }
        Ok(None)
    })
    .await
}

/// Whether the process that wrote this bookie's liveness key (`holder`) may still be running. One with the
/// same incarnation is usually a killed predecessor. It is known to be dead if this process has its address
/// or that address refuses connections.
async fn may_live(holder: &LiveRecord, mine: &LiveRecord) -> bool {
    if holder.incarnation != mine.incarnation {
        return true;
    }
    if holder.address == mine.address {
        return false;
    }
    let probe = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(&holder.address)).await;
    !matches!(probe, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// A conflict between the bookie's record in metadata and the running store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Conflict {
    /// A clone of the store was started at this address.
    Twin(String),
    /// The bookie's metadata record is in the DataLoss state, although this process registered as healthy.
    DataLoss,
    /// Another store is registered under this bookie's name, possibly because older metadata was restored.
    Replaced,
}

/// Compares the bookie's current metadata record with the one that this process `registered`, and returns the
/// conflict, if any.
pub(super) fn conflict(now: &BookieRecord, registered: &BookieRecord) -> Option<Conflict> {
    if now.incarnation != registered.incarnation {
        Some(Conflict::Replaced)
    } else if registered.state == NodeState::DataLoss {
        None
    } else if now.boot > registered.boot || now.boot == registered.boot && now.address != registered.address {
        Some(Conflict::Twin(now.address.clone()))
    } else {
        (now.state == NodeState::DataLoss).then_some(Conflict::DataLoss)
    }
}

/// Sets the bookie's metadata record to the DataLoss state, which applies to every clone of the store.
/// Retries while the metadata store is unavailable.
pub(super) async fn mark_data_loss(
    meta: &dyn MetadataStore,
    keys: &Keys,
    id: &BookieId,
    store: Incarnation,
) -> Result<(), NodeError> {
    let change = |record: BookieRecord| {
        let decommissioned = matches!(record.state, NodeState::Gone | NodeState::Lost);
        (!decommissioned).then_some(BookieRecord { state: NodeState::DataLoss, ..record })
    };
    with_retries(async || amend(meta, keys, id, store, change).await).await
}
