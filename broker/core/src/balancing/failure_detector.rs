//! Revokes the lease of a broker whose process has died, so that its bundles need not wait for it to expire.
//!
//! Each broker pings the next two in the directory. A refused connection to a port that answered before means
//! that the host runs but the process does not. A timeout means nothing: a silent host is left to its lease.
//!
//! A wrong verdict loses no data, because fencing gives safety. It only moves the broker's bundles. At most one
//! broker is evicted per lease period, so that a faulty firewall cannot empty the cluster.

use super::service::Balancing;
use futures::future::join_all;
use geminga_broker_cluster::Peer;
use geminga_broker_cluster::placement::Assigner;
use geminga_broker_cluster::placement::requests::{Request, Status};
use geminga_broker_rpc::CallError;
use geminga_common::metadata::{Compare, LeaseId, MetaError, Op, Txn, TxnOutcome};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

/// The number of brokers that each broker watches.
const WATCHED: usize = 2;
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// The number of consecutive refusals that evict a broker, and the pause between them.
const REFUSALS: u32 = 3;
const RECHECK_PAUSE: Duration = Duration::from_millis(50);
/// The pause before an eviction that failed or was not yet allowed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A broker that is being watched.
struct Watched {
    peer: Arc<Peer>,
    /// The lease that it reported last. Without one, it has not been reached and cannot be evicted.
    lease: Option<LeaseId>,
}

/// Watches other brokers. It never returns in a cluster.
pub(crate) async fn run(balancing: Arc<Balancing>) {
    let Some(assigner) = balancing.assigner() else { return };
    let (mut changes, mut watched) = (assigner.peers.changes(), Vec::<Watched>::new());
    loop {
        changes.mark_unchanged();
        let (mut peers, own_id) = (assigner.peers.all(), &balancing.cluster.member().id);
        let own_index = peers.iter().position(|peer| peer.member.id == *own_id);
        peers.rotate_left(own_index.unwrap_or(0));
        let lease_of = |peer: &Arc<Peer>| watched.iter().find(|known| known.peer == *peer)?.lease;
        let next = peers.into_iter().filter(|peer| peer.member.id != *own_id).take(WATCHED);
        watched = next.map(|peer| Watched { lease: lease_of(&peer), peer }).collect();
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() { return },
            _ = join_all(watched.iter_mut().map(|one| watch(&balancing, assigner, one))), if !watched.is_empty() => {}
        }
    }
}

/// Pings one broker, and evicts it if it has died. It never returns.
async fn watch(balancing: &Balancing, assigner: &Assigner, watched: &mut Watched) {
    let mut refusals = 0;
    loop {
        match Request::Ping.try_send::<Status>(&assigner.link, &watched.peer).await {
            Ok(Ok(status)) if status.process == watched.peer.process => {
                (refusals, watched.lease) = (0, status.lease.map(LeaseId).or(watched.lease));
            }
            // A new process on the same port shows as well that the old one has died.
            Err(CallError::Refused) | Ok(Ok(_)) if watched.lease.is_some() => refusals += 1,
            _ => refusals = 0,
        }
        let pause = match watched.lease {
            Some(lease) if refusals >= REFUSALS => {
                if let Err(error) = evict(balancing, &watched.peer, lease).await {
                    tracing::debug!(broker = watched.peer.member.id, %error, "cannot revoke the lease of a dead broker");
                }
                RETRY_PAUSE
            }
            _ if refusals > 0 => RECHECK_PAUSE,
            _ => PING_INTERVAL,
        };
        sleep(pause).await;
    }
}

/// Revokes a broker's lease, unless another broker was evicted within the last lease period.
async fn evict(balancing: &Balancing, peer: &Peer, lease: LeaseId) -> Result<(), MetaError> {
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
            tracing::warn!(broker = peer.member.id, "a broker refuses connections; revoking its lease");
            balancing.evictions.fetch_add(1, Relaxed);
        }
    }
    storage.metadata.lease_revoke(lease).await
}
