//! Revokes another broker's lease. At most one broker is evicted per lease period, so that a faulty firewall or a
//! general overload cannot empty the cluster. The period ends early if that broker returns as a new process.

use crate::balancing::service::Balancing;
use geminga_broker_cluster::Peer;
use geminga_common::metadata::{Compare, LeaseId, MetaError, Op, Txn, TxnOutcome};
use std::sync::atomic::Ordering::Relaxed;

/// Revokes a broker's lease, unless another broker was evicted within the last lease period and has not restarted.
pub(super) async fn evict(
    balancing: &Balancing,
    peer: &Peer,
    lease: LeaseId,
    reason: &str,
) -> Result<(), MetaError> {
    let storage = &balancing.topics.storage;
    let key = storage.keys.eviction();
    let value = record_of(peer);
    let compare = match storage.metadata.get(&key).await? {
        // Another broker has begun this eviction, and may have failed to finish it.
        Some(last) if last.value == value.as_bytes() => return storage.metadata.lease_revoke(lease).await,
        Some(last) if has_restarted(balancing, &last.value) => {
            Compare::ModRevision(key.clone(), last.mod_revision)
        }
        Some(_) => return Ok(()),
        None => Compare::Absent(key.clone()),
    };
    let period = Some(storage.metadata.lease_grant(storage.lease.ttl()).await?);
    let txn = Txn { compares: vec![compare], ops: vec![Op::Put { key, value: value.into(), lease: period }] };
    if storage.gated.txn(txn).await? == TxnOutcome::CompareFailed {
        return Ok(());
    }
    tracing::warn!(broker = peer.member.name(), "a broker {reason}; revoking its lease");
    balancing.evictions.fetch_add(1, Relaxed);
    storage.metadata.lease_revoke(lease).await
}

fn record_of(peer: &Peer) -> String {
    format!("{} {:016x}", peer.member.id, peer.process)
}

/// Whether the broker that an eviction record names is registered as another process.
fn has_restarted(balancing: &Balancing, record: &[u8]) -> bool {
    let id = str::from_utf8(record).ok().and_then(|text| text.rsplit_once(' ')).map(|(id, _)| id);
    id.and_then(|id| balancing.assigner()?.peers.get(id))
        .is_some_and(|peer| record_of(&peer).as_bytes() != record)
}
