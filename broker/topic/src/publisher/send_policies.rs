//! The rules that apply to each send: the maximum size and delay, required encryption, and an open transaction.

use super::{Publish, Publisher};
use crate::request::{InTransaction, NewEntry};
use crate::sink::Rejection;
use crate::state::TopicState;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_rules::transaction::TransactionError;
use geminga_common::error::Code;

/// Passes sends to the publisher, and rejects those that a policy forbids.
pub(crate) fn publish_allowed(publisher: &mut Publisher, topic: &mut TopicState, publish: Publish) {
    let policies = &topic.policies;
    let is_restricted = policies.encryption_required
        || policies.message_size_max.is_some()
        || policies.delay_max_ms.is_some();
    let not_open = publish.transaction.as_ref().and_then(|it| transaction_refusal(topic, it));
    if not_open.is_none()
        && (!is_restricted || publish.entries.iter().all(|entry| refusal(topic, entry).is_none()))
    {
        return publisher.publish(topic, publish);
    }
    let Publish { producer, transaction, entries, mut rejection, permit } = publish;
    let Some(sender) = publisher.producers.get_mut(producer) else { return };
    let sink = sender.spec.sink.clone();
    let is_replicator = is_replicator(&sender.name);
    let mut allowed = Vec::new();
    for entry in entries {
        let Some(reason) = not_open.clone().or_else(|| refusal(topic, &entry)) else {
            allowed.push(entry);
            continue;
        };
        let mut refused = sink.rejection(entry.ids, &reason).unwrap_or_else(|| {
            let sink = sink.clone();
            let ids = entry.ids;
            Rejection { closes_producer: true, respond: Box::new(move || sink.failed(&[ids], &reason)) }
        });
        // A replicator repeats a refused copy, so no later one may overtake it.
        refused.closes_producer |= is_replicator;
        if refused.closes_producer {
            rejection = Some(refused);
            break;
        }
        // The last group holds the permit for all of them, because it is answered last.
        let transaction = transaction.clone();
        let entries = std::mem::take(&mut allowed);
        publisher.publish(
            topic,
            Publish { producer, transaction, entries, rejection: Some(refused), permit: permit.empty() },
        );
    }
    publisher.publish(topic, Publish { producer, transaction, entries: allowed, rejection, permit });
}

fn transaction_refusal(topic: &TopicState, InTransaction { id, owner }: &InTransaction) -> Option<String> {
    let checked = topic
        .transactions
        .as_ref()
        .map_or(Err(TransactionError::NotFound(*id)), |it| it.check_write(*id, owner));
    checked.err().map(|error| format!("{error}; the message was not stored"))
}

fn refusal(topic: &TopicState, entry: &NewEntry) -> Option<String> {
    let policies = &topic.policies;
    if policies.encryption_required && !entry.encrypted {
        return Some("Messages must be encrypted in this namespace; the message was not stored".to_owned());
    }
    if let Some(max_ms) = policies.delay_max_ms.filter(|_| entry.is_delayed)
        && let Some(due_ms) =
            topic.context.formats.inspect_new(&entry.payload).and_then(|it| it.deliver_at_ms)
        && due_ms.saturating_sub(entry.publish_ms) > max_ms
    {
        return Some(format!(
            "Exceeds max allowed delivery delay of {max_ms} milliseconds; it was not stored"
        ));
    }
    // As in Pulsar, chunks are exempt, because clients size them by the broker's limit.
    let bytes = entry.payload.len() as u64;
    let max = policies.message_size_max.filter(|max| bytes > *max && !entry.chunk)?;
    let code = Code::MESSAGE_TOO_LARGE;
    Some(format!(
        "{code}: Exceed maximum message size: {bytes} bytes, but the topic allows {max}; it was not stored"
    ))
}
