//! Passes a client's messages to the log in their order, or to the shard if they are delayed.
//!
//! Before a message goes to another partition than its predecessor, all earlier ones must be confirmed. It then names
//! their indexes, and subscribers get it after them. Without that wait, two clients could each overtake the other on one
//! partition, and no order would be right for both.

use super::confirms::{self, Confirm, Confirms, Publish};
use super::context::Context;
use crate::log::{Once, Routing, Settings, topic_of};
use crate::message::{Ends, Message};
use crate::names::{DELAYED_PREFIX, is_broker_only, split_delay};
use crate::packet::Version;
use crate::reason::Reason;
use crate::shard::{Publishing, Write};
use crate::state::Will;
use geminga_broker_gateway::session::QueueRate;
use geminga_common::clock::Mono;
use std::sync::Arc;

/// A delayed message must fit into a row.
const DELAYED_BYTES_MAX: usize = 512 << 10;

/// The seconds and the real name of a delayed message.
fn delay_of(settings: Settings, name: &str) -> Option<Result<(u32, &str), Reason>> {
    let rest = name.strip_prefix(DELAYED_PREFIX).filter(|_| settings.has_extensions)?;
    Some(split_delay(rest).ok_or(Reason::InvalidTopicName))
}

/// Whether a client may publish a message.
pub(super) fn check(cx: &Context, permission: &Publishing, message: &Message) -> Result<(), Reason> {
    let mut name = &*message.topic;
    if name.starts_with('$') {
        let settings = cx.log.settings();
        Reason::NotAuthorized.unless(!(settings.has_extensions && is_broker_only(name)))?;
        if let Some(delay) = delay_of(settings, name) {
            name = delay?.1;
            let size_max = DELAYED_BYTES_MAX.min(cx.shard.deps.core.config().max_message());
            let has_room = !cx.shard.shard.is_full() && !cx.shard.shard.is_at_storage_quota();
            Reason::QuotaExceeded.unless(message.size() <= size_max && has_room)?;
        }
    }
    permission.check(name)?;
    Reason::InvalidPayloadFormat.unless(!message.is_utf8 || str::from_utf8(&message.payload).is_ok())
}

/// Whether a refused message is dropped without telling its client, which would repeat it after every reconnect.
/// It is then counted and logged.
pub(super) fn drops(cx: &Context, message: &Message, reason: Reason) -> bool {
    let can_be_told = cx.connect.version == Version::V5 && message.qos > 0;
    let is_dropped = reason == Reason::NotAuthorized && !can_be_told && cx.log.settings().drops_denied;
    if is_dropped {
        cx.shard.deps.report_denied(cx.shard.namespace(), &cx.connect.client_id, &message.topic);
    }
    is_dropped
}

fn delay(cx: &Context, (secs, name): (u32, &str), message: &Message, once: Option<Once>) -> Write {
    // A retransmission gets the same id.
    let id = once.map_or_else(|| cx.shard.deps.random(), |it| it.producer.wrapping_add(it.sequence + 1));
    let due_ms = Some(message.time_ms + u64::from(secs) * 1000);
    let message = crate::format::encode(&Message { topic: name.into(), ..message.clone() });
    cx.shard
        .write(|state| state.wills.delay(Will { id, message, due_ms, ..Will::default() }, &mut state.changes))
        .1
}

/// The partition of a connection's latest message, and the messages that it has followed.
#[derive(Default)]
pub(super) struct Order {
    routing: Option<Arc<Routing>>,
    partition: Option<u32>,
    after: Ends,
    /// The publish rates, for delayed messages, and the time before which the next one must not be stored.
    delay_rate: Option<Box<(QueueRate, Mono)>>,
}

impl Order {
    /// Applies the publish rates to a message that does not pass the topic yet.
    async fn wait_for_rates(&mut self, cx: &Context, message: &Message) {
        let core = &cx.shard.deps.core;
        let new = || Box::new((QueueRate::publish(core, &topic_of(cx.shard.namespace())), Mono::ZERO));
        let (rate, not_before) = &mut **self.delay_rate.get_or_insert_with(new);
        let wait = not_before.saturating_sub(core.clock().mono());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        *not_before = rate.charge(message.size(), core.clock().mono());
    }

    /// Queues a message that has passed [`check`].
    pub(super) async fn queue(
        &mut self,
        cx: &Context,
        settings: Settings,
        confirms: &Confirms,
        publish: Publish,
        mut message: Box<Message>,
        once: Option<Once>,
    ) -> Result<Confirm, Reason> {
        if let Some(parts) = delay_of(settings, &message.topic) {
            Box::pin(self.wait_for_rates(cx, &message)).await;
            cx.check_attached()?;
            return Ok(Confirm::Delaying(publish, delay(cx, parts?, &message, once)));
        }
        let routing = match &mut self.routing {
            Some(routing) if cx.log.is_current(routing) => routing,
            outdated => {
                if outdated.is_some() {
                    confirms::barrier(confirms).await?;
                }
                let routing = Box::pin(cx.log.routing()).await?;
                cx.check_attached()?;
                self.partition = None;
                self.after = routing.earlier();
                outdated.insert(routing)
            }
        };
        if settings.is_ordered {
            let partition = Some(routing.partition_of(&message.topic));
            if self.partition != partition {
                if self.partition.is_some() {
                    confirms::barrier(confirms).await?;
                    cx.check_attached()?;
                }
                self.partition = partition;
                self.after = cx.log.confirmed(routing);
            }
        }
        message.after = self.after.clone();
        Ok(Confirm::Appending(publish, cx.log.append_routed(routing, &cx.shard.shard, &message, once).await))
    }
}
