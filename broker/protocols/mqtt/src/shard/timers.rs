//! Expires sessions, stores acknowledgements, and publishes wills, events and delayed messages.

use super::access::Access;
use super::coordinator::Coordinator;
use crate::events;
use crate::log::Once;
use crate::message::Message;
use crate::reason::Reason;
use crate::state::{ShardState, Will};
use futures::StreamExt as _;
use geminga_broker_auth::is_deleted_user;
use geminga_broker_rpc::Caller;
use std::time::Duration;
use tokio::time::sleep;

const TICK: Duration = Duration::from_millis(500);
const TICKS_PER_FLUSH: usize = 2;
/// How often a refused delayed message is repeated.
const REFUSED_INTERVAL: Duration = Duration::from_secs(2);
const CONCURRENT_WILLS: usize = 256;

/// Returns when the shard can no longer be written.
pub(super) async fn tick(shard: &Coordinator) {
    loop {
        let seen = shard.uses.count();
        let Ok(()) = shard.maintain(ShardState::flush).1.durable().await else { return };
        let (next_ms, _) = shard.maintain(|state| state.next_timer_ms());
        let wait =
            next_ms.map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(shard.deps.now_ms())));
        shard.uses.wait(seen, wait.saturating_sub(TICK)).await;
        for _ in 0..TICKS_PER_FLUSH {
            sleep(TICK).await;
            shard.maintain(|state| state.expire(shard.deps.now_ms()));
        }
    }
}

/// Returns when the shard can no longer be written.
pub(super) async fn publish_wills(shard: &Coordinator) {
    let due = futures::stream::unfold((), |()| async {
        shard.will_due.notified().await;
        let wills = shard.with(|state| std::mem::take(&mut state.wills.due));
        // This fails on a broker that has lost the shard, whose clients may already be connected elsewhere.
        shard.sync().await.ok().map(|()| (futures::stream::iter(wills), ()))
    });
    // Delayed messages go one at a time, which keeps their order, and on their own, so that they hold up no will.
    let (sender, delayed) = futures::channel::mpsc::unbounded();
    let others = due.flatten().filter_map(move |will| {
        std::future::ready(match will.sequence {
            Some(_) => sender.unbounded_send(will).ok().and(None),
            None => Some(will),
        })
    });
    tokio::select! {
        () = others.boxed().for_each_concurrent(CONCURRENT_WILLS, |will| finish(shard, will)) => {}
        () = delayed.for_each(|will| finish(shard, will)) => {}
    }
}

async fn finish(shard: &Coordinator, will: Will) {
    loop {
        match publish(shard, &will).await {
            Err(Reason::Unavailable) => sleep(TICK).await,
            // Its publisher has got an acknowledgement.
            Err(Reason::QuotaExceeded | Reason::Refused)
                if will.sequence.is_some() && is_wanted(shard, &will) =>
            {
                sleep(REFUSED_INTERVAL).await
            }
            Err(_) => {
                shard.deps.metrics.refused.inc();
                break;
            }
            Ok(()) => break,
        }
    }
    shard.with(|state| state.wills.finish(will, &mut state.changes));
    shard.will_finished.notify_waiters();
}

fn is_wanted(shard: &Coordinator, will: &Will) -> bool {
    shard.deps.logs.exists(shard.namespace()) && shard.with(|state| state.wills.is_wanted(will))
}

async fn publish(shard: &Coordinator, will: &Will) -> Result<(), Reason> {
    let deps = &shard.deps;
    let namespace = shard.namespace();
    let mut message = crate::format::decode(&will.message).ok_or(Reason::Malformed)?;
    if let Some(reason) = &will.reason {
        events::add_end(&mut message, reason, deps.now_ms());
    } else if will.sequence.is_none() {
        let caller: Caller = serde_json::from_slice(&will.caller).map_err(|_| Reason::Malformed)?;
        // The grants of a deleted user stay.
        Reason::NotAuthorized
            .unless(!caller.role.as_deref().is_some_and(|role| is_deleted_user(deps.core.catalog(), role)))?;
        let session = geminga_broker_gateway::Session::of_caller(&deps.core, caller).await?;
        Access::new(session, namespace.clone(), &will.client_id)?.publishing().check(&message.topic)?;
        message.client_id = will.client_id.as_str().into();
    }
    let log = deps.logs.existing(namespace).await?.ok_or(Reason::Refused)?;
    shard.adopt(&log);
    let message = Message { time_ms: deps.now_ms(), ..message };
    Reason::Refused.unless(shard.with(|state| state.wills.is_wanted(will)))?;
    let once = Some(Once { producer: will.id, sequence: 0, settled: 0 });
    let receipt = match will.sequence {
        Some(_) => log.append_due(&shard.shard, &message, once).await,
        None => log.append(&shard.shard, &message, once).await,
    };
    receipt.await.map_err(|error| deps.report(namespace, error))
}
