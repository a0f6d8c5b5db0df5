//! The entries that a redrive stores for one subscription. Their producer name says for which.
//!
//! The other subscriptions acknowledge them when they are stored, so that they count in no backlog. Those that miss this,
//! because they are created or moved later or after a crash, acknowledge them when they read them.

use super::subscription::Subscription;
use super::table::Subscriptions;
use super::transactional;
use crate::state::TopicState;
use geminga_broker_catalog::reserved::addressee;
use geminga_broker_storage::cursor::Holes;

/// Acknowledges new entries of a redrive's producer on the subscriptions that they are not for.
pub(crate) fn stored(subs: &mut Subscriptions, topic: &TopicState, producer: &str, entries: &Holes) {
    let is_other = |sub: &&mut Subscription| !sub.fenced && addressee(producer) != Some(sub.name.as_str());
    for sub in subs.by_name.values_mut().filter(is_other) {
        transactional::discard_on(sub, &mut subs.durable, topic, entries);
    }
}
