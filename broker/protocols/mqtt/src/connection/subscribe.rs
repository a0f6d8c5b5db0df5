//! Handles SUBSCRIBE and UNSUBSCRIBE. Both are durable before their answer.

use super::context::Context;
use crate::events;
use crate::log::{EVENTS_PROPERTY, LogError};
use crate::names::{SYSTEM_PREFIX, has_wildcard, is_valid_filter};
use crate::packet::{Filter, Version, encode, split_shared};
use crate::reason::Reason;
use crate::shard::{self, Starts};
use crate::state::{ShardState, Subscription};
use bytestring::ByteString;
use geminga_api::acls::Operation;
use geminga_broker_auth::mqtt_filter::matches;
use geminga_broker_catalog::Policies;
use rmqtt_codec::v5::RetainHandling;
use std::time::Duration;
use tokio::time::Instant;

/// Shorter than the time for which the log keeps messages without a hold.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(25);
/// A group gives an unacknowledged message to another member, which QoS 2 forbids.
const SHARED_QOS_MAX: u8 = 1;

fn is_valid(filter: &str) -> bool {
    match split_shared(filter) {
        Some((group, filter)) => !group.is_empty() && !has_wildcard(group) && is_valid_filter(filter),
        None => is_valid_filter(filter),
    }
}

/// As in EMQX, `$queue/FILTER` is short for the shared subscription `$share/$queue/FILTER`.
pub(super) fn expand(cx: &Context, filter: &mut ByteString) {
    if filter.starts_with("$queue/") && cx.log.settings().has_extensions {
        *filter = format!("$share/{filter}").into();
    }
}

/// Turns the namespace's client events on, if a filter asks for them and nobody has decided about them.
async fn start_events(cx: &Context, filter: &str) -> Result<(), Reason> {
    let deps = &cx.shard.deps;
    let inner = split_shared(filter).map_or(filter, |(_, inner)| inner);
    if !inner.starts_with(SYSTEM_PREFIX) || cx.log.settings().has_events.is_some() {
        return Ok(());
    }
    let client_id = inner.split('/').nth(4).filter(|it| !has_wildcard(it)).unwrap_or(&cx.connect.client_id);
    let names = [events::CONNECTED, events::DISCONNECTED]
        .map(|it| events::name(&deps.core.config().cluster, client_id, it));
    let is_wanted = |name: &String| {
        matches(inner, name) && cx.access.rules().is_none_or(|it| it.allows(Operation::Read, name))
    };
    if names.iter().any(is_wanted) && cx.access.check_subscribe(filter).is_ok() {
        let change = |policies: &mut Policies| {
            policies.properties.entry(EVENTS_PROPERTY.to_owned()).or_insert_with(|| "true".to_owned());
            Ok(())
        };
        deps.core.catalog().update_policies(cx.shard.namespace(), change).await.map_err(LogError::from)?;
        deps.logs.open(cx.shard.namespace()).await?;
    }
    Ok(())
}

pub(super) async fn subscribe(
    cx: &Context,
    id: u16,
    subscription_id: u32,
    filters: &[Filter],
) -> Result<(), Reason> {
    for (filter, options) in filters {
        Reason::Malformed.unless(cx.connect.version == Version::V5 || is_valid(filter))?;
        Reason::ProtocolError.unless(!options.no_local || split_shared(filter).is_none())?;
    }
    let unshared: Vec<&str> =
        filters.iter().map(|it| &*it.0).filter(|it| split_shared(it).is_none()).collect();
    // The ends are read first, because many applications send a request without waiting for SUBACK.
    let prepare = async {
        let starts = shard::starts(&cx.log, &unshared).await?;
        for (filter, _) in filters {
            Box::pin(start_events(cx, filter)).await?;
        }
        Ok::<_, Reason>((
            starts,
            if unshared.is_empty() { None } else { Some(cx.shard.follow(&cx.log).await?) },
        ))
    };
    // A change of the active partitions may take longer than the timeout.
    cx.log.routing().await?;
    let started = Instant::now();
    let prepared = cx.shard.deps.core.storage_timer().timeout(PREPARE_TIMEOUT, prepare).await;
    let (mut starts, _following) = prepared.map_err(|_| Reason::Unavailable)??;
    if started.elapsed() > PREPARE_TIMEOUT {
        // Storage was so slow that the log may have dropped those messages before the shard held them.
        let again =
            cx.shard.deps.core.storage_timer().timeout(PREPARE_TIMEOUT, shard::starts(&cx.log, &unshared));
        starts = again.await.map_err(|_| Reason::Unavailable)??;
    }
    let _sending = cx.send_lock.lock().await;
    let mut reasons = Vec::new();
    for filter in filters {
        reasons.push(match add(cx, filter, subscription_id, &starts).await {
            Ok(reason)
            | Err(reason @ (Reason::InvalidFilter | Reason::NotAuthorized | Reason::QuotaExceeded)) => reason,
            Err(reason) => return Err(reason),
        });
    }
    cx.shard.commit(|state| state.save_session(&cx.handle)).await??;
    cx.output.reply(|out| encode::subscribed(out, cx.connect.version, id, &reasons));
    cx.handle.signal.work.notify_one();
    if filters.iter().any(|(filter, _)| filter.starts_with(SYSTEM_PREFIX)) {
        cx.wants_statistics.notify_one();
    }
    Ok(())
}

async fn add(cx: &Context, (filter, options): &Filter, id: u32, starts: &Starts) -> Result<Reason, Reason> {
    Reason::InvalidFilter.unless(is_valid(filter))?;
    cx.access.check_subscribe(filter)?;
    let is_shared = split_shared(filter).is_some();
    let subscription = Subscription {
        filter: filter.to_string(),
        qos: options.qos.value().min(if is_shared { SHARED_QOS_MAX } else { 2 }).into(),
        no_local: options.no_local || (cx.connect.is_bridge && !is_shared),
        retain_as_published: options.retain_as_published || cx.connect.is_bridge,
        id,
        from: Vec::new(),
        token: if is_shared { cx.shard.deps.random() } else { 0 },
        has_own_row: false,
    };
    let handling = if is_shared { RetainHandling::NoAtSubscribe } else { options.retain_handling };
    let is_new = cx.shard.with(|state| insert(cx, state, subscription.clone(), starts, handling))?;
    if is_shared
        && is_new
        && let Err(reason) = cx.memberships.join(&subscription).await
    {
        cx.shard.with(|state| state.sessions.unsubscribe(&cx.handle, filter));
        return Err(reason);
    }
    Ok(Reason::granted(subscription.qos))
}

/// Returns whether the subscription is new.
fn insert(
    cx: &Context,
    state: &mut ShardState,
    mut subscription: Subscription,
    starts: &Starts,
    handling: RetainHandling,
) -> Result<bool, Reason> {
    let session = state.sessions.attached(&cx.handle)?;
    let is_new = session.subscriptions.get(&subscription.filter).is_none();
    Reason::QuotaExceeded.unless(!(is_new && session.is_durable && cx.shard.shard.is_full()))?;
    subscription.has_own_row = session.subscriptions.is_large();
    let sends_retained =
        handling == RetainHandling::AtSubscribe || (handling == RetainHandling::AtSubscribeNew && is_new);
    let scanned_generation = sends_retained.then_some(starts.generation);
    state.subscribe(&cx.handle, subscription, &starts.ends, scanned_generation).map(|()| is_new)
}

pub(super) async fn unsubscribe(cx: &Context, id: u16, filters: &[ByteString]) -> Result<(), Reason> {
    Reason::Malformed
        .unless(cx.connect.version == Version::V5 || filters.iter().all(|filter| is_valid(filter)))?;
    let mut reasons = Vec::new();
    for filter in filters {
        cx.memberships.leave(filter);
        reasons.push(match cx.shard.with(|state| state.sessions.unsubscribe(&cx.handle, filter)) {
            true => Reason::Success,
            false if is_valid(filter) => Reason::NoSubscriptionExisted,
            false => Reason::InvalidFilter,
        });
    }
    cx.shard.commit(|state| state.save_session(&cx.handle)).await??;
    cx.output.reply(|out| encode::unsubscribed(out, cx.connect.version, id, &reasons));
    cx.handle.signal.work.notify_one();
    Ok(())
}
