//! Revokes another broker's lease. At most one broker is evicted per lease period, so that a faulty firewall or a
//! general overload cannot empty the cluster.

use crate::balancing::service::Balancing;
use geminga_broker_cluster::Peer;
use geminga_common::metadata::{Compare, LeaseId, MetaError, Op, Txn, TxnOutcome};
use std::sync::atomic::Ordering::Relaxed;

/// Revokes a broker's lease, unless another broker was evicted within the last lease period.
pub(super) async fn evict(
    balancing: &Balancing,
    peer: &Peer,
    lease: LeaseId,
    reason: &str,
) -> Result<(), MetaError> {
    let storage = &balancing.topics.storage;
    let (key, value) = (storage.keys.eviction(), format!("{} {:016x}", peer.member.id, peer.process));
    match storage.metadata.get(&key).await? {
        Some(last) if last.value != value.as_bytes() => return Ok(()),
        // Another broker has begun this eviction, and may have failed to finish it.
        Some(_) => {}
        None => {
            let period = Some(storage.metadata.lease_grant(storage.lease.ttl()).await?);
            let put = Op::Put { key: key.clone(), value: value.into(), lease: period };
            let txn = Txn { compares: vec![Compare::Absent(key)], ops: vec![put] };
            if storage.gated.txn(txn).await? == TxnOutcome::CompareFailed {
                return Ok(());
            }
            tracing::warn!(broker = peer.member.name(), "a broker {reason}; revoking its lease");
            balancing.evictions.fetch_add(1, Relaxed);
        }
    }
    storage.metadata.lease_revoke(lease).await
}
