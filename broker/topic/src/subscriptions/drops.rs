//! Drops and counts the messages of a non-persistent topic that a subscription's consumers could not take.

use super::acks;
use super::subscription::Subscription;
use super::subscription::drops::Drops;
use super::table::Subscriptions;
use crate::state::TopicState;
use geminga_broker_rules::meter::Meter;

/// Moves every subscription to the end of the log. `published` is the number of messages that this turn has
/// appended.
pub(crate) fn drop_undelivered(subs: &mut Subscriptions, topic: &TopicState, published: u64) {
    let now = topic.now();
    for sub in subs.by_name.values_mut() {
        let drops =
            sub.drops.get_or_insert_with(|| Box::new(Drops { delivered: 0, meter: Meter::new(now.mono) }));
        let before = std::mem::replace(&mut drops.delivered, sub.counters.messages_out);
        drops.meter.add([published.saturating_sub(drops.delivered - before)], now.mono);
        let old_floor = sub.acks.floor();
        sub.acks.advance_floor(topic.log.end(), &topic.log);
        acks::after_change(sub, &mut subs.durable, topic, old_floor, now);
    }
}

/// Dropped messages per second; `None` on a persistent topic.
pub(super) fn rate(sub: &Subscription, topic: &TopicState) -> Option<f64> {
    let rate = || sub.drops.as_ref().map_or(0.0, |drops| drops.meter.rates(topic.mono())[0]);
    (!topic.name.is_persistent()).then(rate)
}
