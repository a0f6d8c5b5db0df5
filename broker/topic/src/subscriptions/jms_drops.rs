//! Acknowledges the messages that JMS consumers do not want, but would return again and again: those whose time to live
//! has ended, and on request those that no consumer of a queue selects.

use super::subscription::Subscription;
use super::{acks, selectors};
use crate::request::AckedId;
use crate::state::TopicState;
use geminga_broker_rules::filter::jms_expiration_ms;
use geminga_broker_storage::managed_ledger::ReadEntry;

pub(super) fn has_jms_consumer(sub: &Subscription) -> bool {
    sub.consumers.values().next().is_some_and(|it| selectors::is_jms(&it.spec))
}

/// The caller must follow up on the acknowledgements.
pub(super) fn apply(sub: &mut Subscription, topic: &TopicState, entries: &[ReadEntry]) {
    let now_ms = topic.wall_ms();
    let mut kept = Vec::new();
    for read in entries {
        let position = read.position;
        let batch_size = read.entry.header.messages;
        let mut expired = 0;
        let mut dropped = 0;
        let queue = sub.filtering.as_ref().map(|it| &it.queue).filter(|it| it.drops_unselected());
        let location = queue.and_then(|_| selectors::inspect(topic, read).0);
        kept.clear();
        let unpacked = topic.context.formats.unpack(read, &mut |nth, message| {
            let is_expired = jms_expiration_ms(message).is_some_and(|ms| ms <= now_ms);
            let is_kept = !is_expired && queue.is_none_or(|it| it.selects(message, location));
            kept.resize(nth as usize / 64 + 1, 0);
            kept[nth as usize / 64] |= u64::from(is_kept) << (nth % 64);
            expired += u32::from(is_expired);
            dropped += u32::from(!is_kept);
        });
        // Only a queue's consumers get the rest of a batch as a new one. The others acknowledge expired messages.
        let may_drop = dropped == batch_size || sub.filtering.as_ref().is_some_and(|it| !it.queue.is_empty());
        if unpacked.is_ok() && dropped > 0 && may_drop && !sub.acks.is_acked(position) {
            let ack_set = if dropped < batch_size { kept.clone() } else { Vec::new() };
            acks::acknowledge_one(sub, topic, &AckedId { position, batch_size, ack_set });
            if expired > 0 && sub.acks.is_acked(position) {
                sub.counters.expired += 1;
                sub.counters.last_expired_ms = now_ms;
            }
        }
    }
}
