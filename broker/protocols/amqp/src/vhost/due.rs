//! Routes the messages of delayed exchanges when they are due. Each leaves its topic after its queues have stored it.

use super::delays::when_due;
use super::host::Vhost;
use super::link::shard_of;
use crate::entry::Message;
use crate::queue::{PendingConfirm, QueueError};
use geminga_broker_gateway::{Delivery, GatewayError, Session};
use geminga_broker_rpc::Router as _;
use geminga_broker_rules::quota::Arrival;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// How often the owner of the topology is checked.
const INTERVAL: Duration = Duration::from_secs(2);

/// For each message that must be routed again, by its index: the takers of its earlier copies.
type Taken = Mutex<HashMap<u64, Vec<Option<u64>>>>;

async fn is_responsible(vhost: &Vhost) -> bool {
    let session = Session::internal(&vhost.core, &vhost.namespace);
    let key = shard_of(&vhost.namespace).into();
    let has_delayed = vhost.topology.latest().delayed > 0;
    has_delayed && session.remote_owner(&key).await == Ok(None)
}

pub(super) async fn run(vhost: &Vhost) -> Infallible {
    loop {
        let changed = vhost.topology.shared.exchanges_changed.notified();
        if vhost.topology.latest().delayed == 0 {
            changed.await;
            continue;
        }
        if is_responsible(vhost).await
            && let Err(error) = Box::pin(route_all(vhost)).await
        {
            vhost.warn(&error, "cannot read the delayed messages; retrying");
        }
        sleep(INTERVAL).await;
    }
}

/// Returns when this broker is no longer responsible.
async fn route_all(vhost: &Vhost) -> Result<(), GatewayError> {
    let taken = Taken::default();
    let mut mover = vhost.delays.mover().await?;
    let mut checks = tokio::time::interval(INTERVAL);
    loop {
        let due = tokio::select! {
            due = mover.due() => due?,
            _ = checks.tick() => if is_responsible(vhost).await { continue } else { break },
        };
        for delivery in due {
            let receipt = delivery.receipt;
            let index = delivery.index;
            let ended = || GatewayError::Unavailable("the virtual host has ended".to_owned());
            let copies = send(vhost, &taken, delivery).await.ok_or_else(ended)?;
            mover.track(receipt, are_stored(vhost, &taken, index, copies));
        }
    }
    mover.finish().await;
    Ok(())
}

/// A copy on its way. `taker` is the id of its queue, or `None` for the bridge.
struct PendingCopy {
    taker: Option<u64>,
    /// The queue dead-letters what it has no room for.
    passes_on: bool,
    stored: PendingConfirm,
}

/// The publisher has its confirm, so a message that a queue refuses must wait. The queues that have it get no second copy.
async fn are_stored(vhost: &Vhost, taken: &Taken, index: u64, copies: Vec<PendingCopy>) -> bool {
    let mut refusal = None;
    let mut takers = Vec::new();
    for PendingCopy { taker, passes_on, stored } in copies {
        match stored.await {
            Ok(()) | Err(QueueError::Deleted) => takers.push(taker),
            Err(QueueError::Full) if passes_on => takers.push(taker),
            Err(error) => refusal = Some(error),
        }
    }
    let Some(error) = refusal else {
        taken.lock().remove(&index);
        return true;
    };
    taken.lock().entry(index).or_default().append(&mut takers);
    vhost.warn(&error, "a delayed message was refused; retrying");
    false
}

async fn send(
    vhost: &Vhost,
    taken: &Taken,
    Delivery { message: stored, index, .. }: Delivery,
) -> Option<Vec<PendingCopy>> {
    let Some((payload, exchange)) = when_due(&stored.payload, vhost.core.clock().wall_ms()).zip(stored.key)
    else {
        vhost.warn(&"it is not an AMQP message with a delay", "dropping a delayed message");
        return Some(Vec::new());
    };
    let targets = vhost.route_stored(&exchange, &Message::decode(&payload)?).await.ok()?;
    let takers = taken.lock().get(&index).cloned().unwrap_or_default();
    let mut copies = Vec::new();
    if targets.is_empty() {
        vhost.metrics.unroutable.inc();
    }
    for queue in targets.queues.iter().filter(|queue| !takers.contains(&Some(queue.declared.id))) {
        let stored = vhost.handle(queue).publish_as(Arrival::Moved, payload.clone()).await;
        let passes_on = queue.parsed().settings.dead_letters_refused();
        copies.push(PendingCopy { taker: Some(queue.declared.id), passes_on, stored });
    }
    for bridge in targets.exchanges.into_iter().filter(|_| !takers.contains(&None)) {
        let stored = vhost.pass(Arrival::Moved, bridge, payload.clone()).await;
        copies.push(PendingCopy { taker: None, passes_on: false, stored });
    }
    Some(copies)
}
