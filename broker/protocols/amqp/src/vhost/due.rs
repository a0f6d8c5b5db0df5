//! Routes the messages of delayed exchanges when they are due. Each leaves its topic after its queues have stored it.

use super::delays::when_due;
use super::host::Vhost;
use super::link::shard_of;
use crate::entry::Message;
use crate::queue::{PendingConfirm, QueueError};
use geminga_broker_gateway::{Delivery, GatewayError, Session};
use geminga_broker_rpc::Router as _;
use geminga_broker_rules::quota::Arrival;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// How often the owner of the topology is checked.
const INTERVAL: Duration = Duration::from_secs(2);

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
    let mut mover = vhost.delays.mover().await?;
    let mut checks = tokio::time::interval(INTERVAL);
    loop {
        let due = tokio::select! {
            due = mover.due() => due?,
            _ = checks.tick() => if is_responsible(vhost).await { continue } else { break },
        };
        for delivery in due {
            let receipt = delivery.receipt;
            let ended = || GatewayError::Unavailable("the virtual host has ended".to_owned());
            let copies = send(vhost, delivery).await.ok_or_else(ended)?;
            mover.track(receipt, are_stored(vhost, copies));
        }
    }
    mover.finish().await;
    Ok(())
}

async fn are_stored(vhost: &Vhost, copies: Vec<PendingConfirm>) -> bool {
    let mut refusal = None;
    for copy in copies {
        // Dropping at a length limit is the behaviour that the queue was declared with.
        refusal =
            refusal.or(copy.await.err().filter(|it| !matches!(it, QueueError::Full | QueueError::Deleted)));
    }
    refusal.inspect(|error| vhost.warn(error, "a delayed message was refused; retrying")).is_none()
}

async fn send(vhost: &Vhost, Delivery { message: stored, .. }: Delivery) -> Option<Vec<PendingConfirm>> {
    let Some((payload, exchange)) = when_due(&stored.payload, vhost.core.clock().wall_ms()).zip(stored.key)
    else {
        vhost.warn(&"it is not an AMQP message with a delay", "dropping a delayed message");
        return Some(Vec::new());
    };
    let targets = vhost.route_stored(&exchange, &Message::decode(&payload)?).await.ok()?;
    let mut copies = Vec::new();
    if targets.is_empty() {
        vhost.metrics.unroutable.inc();
    }
    for queue in targets.queues {
        copies.push(vhost.handle(&queue).publish_as(Arrival::Moved, payload.clone()).await);
    }
    for bridge in targets.exchanges {
        copies.push(vhost.pass(Arrival::Moved, bridge, payload.clone()).await);
    }
    Some(copies)
}
