//! Keeps and counts the entries that readers have set aside.

use super::admin;
use super::table::Subscriptions;
use crate::conversion::Unreadable;
use crate::request::SeekTarget;
use crate::snapshot::SetAsideSnapshot;
use crate::state::TopicState;
use crate::state::set_aside::{SetAside, UNREADABLE_SUBSCRIPTION, record};
use geminga_broker_rules::{Reply, TopicError};

/// The listed entries that a subscription or a retention still keeps.
pub(crate) fn snapshot(subs: &Subscriptions, topic: &TopicState) -> Option<SetAsideSnapshot> {
    let SetAside { entries, reason, .. } = topic.set_aside.as_deref()?;
    let mut kept = entries.clone();
    let is_retained = topic.policies.keeps_entries();
    kept.remove_below(if is_retained { topic.positions(false).first() } else { subs.lowest_floor()? });
    Some(SetAsideSnapshot { entries: kept.len(), first: kept.first()?, reason: reason.clone() })
}

/// Like [`record`], for a reader without a subscription. Answers once the entries are safe from trimming.
pub(crate) fn keep(subs: &mut Subscriptions, topic: &mut TopicState, entries: Unreadable, reply: Reply<()>) {
    if topic.closing {
        return;
    }
    let name = UNREADABLE_SUBSCRIPTION.clone();
    match entries.iter().map(|(at, _)| *at).min() {
        Some(first) if !topic.policies.keeps_entries() && subs.get(&name).is_none() => {
            // A limit on subscriptions must not stop the reader.
            let reply = Reply::new(|result| {
                reply.send(if let Err(TopicError::NotAllowed(_)) = result { Ok(()) } else { result })
            });
            admin::create(subs, topic, name, &SeekTarget::Entry(first, Vec::new()), [].into(), reply)
        }
        _ => reply.send(Ok(())),
    }
    record(topic, &subs.cursor_log(), entries);
}
