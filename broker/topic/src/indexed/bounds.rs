//! Finds a topic's first, stable and end index, and publishes them to readers. A reader with nothing to read
//! therefore never wakes the topic.

use crate::state::TopicState;
use crate::state::readers::{Published, Readers};
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_rules::{Bounds, Reply, TopicError};
use geminga_broker_storage::managed_ledger::ReadLimit;
use geminga_common::ids::Position;
use tokio::sync::watch;

/// The bounds without a read. `stable` is a lower limit while a transaction is open.
pub(crate) fn known(topic: &mut TopicState) -> Bounds {
    let stored = topic.log.ledgers().map_or(0..0, |ledgers| ledgers.stored_indexes());
    let truncated = topic.batches.as_ref().map_or(0, |index| index.truncated.0);
    let truncated = truncated.max(topic.start.index).max(topic.policies.promoted_from).min(stored.end);
    let first = if topic.compacted.is_some() { truncated } else { stored.start.max(truncated) };
    Bounds {
        first,
        stable: if topic.stable_end() < topic.log.end() { first } else { stored.end },
        end: stored.end,
    }
}

/// The index of the stable end, or a lower limit of it.
pub(crate) fn stable(topic: &mut TopicState) -> u64 {
    known(topic).stable.max(topic.readers.as_ref().map_or(0, |it| it.sender.borrow().bounds.stable))
}

/// Finds the index of the first message at or after a position.
pub(crate) fn index_of(topic: &mut TopicState, at: Position, reply: Reply<u64>) {
    let end = known(topic).end;
    let outcome = topic.log.read(at, ReadLimit { entries: 1, bytes: 0 }, ReadClass::Tail);
    topic.after_read(outcome, move |read| {
        let index = read.map(|entries| entries.first().map_or(end, |first| first.indexes().start));
        reply.send(index.map_err(|error| TopicError::read(&error)));
    });
}

/// Finds the exact bounds.
pub(crate) fn current(topic: &mut TopicState, reply: Reply<Bounds>) {
    publish(topic);
    let bounds = known(topic);
    let at = topic.stable_end();
    let exact = move |stable: u64| Bounds { stable: stable.max(bounds.first), ..bounds };
    index_of(topic, at, Reply::new(move |stable| reply.send(stable.map(exact))));
}

pub(crate) fn subscribe(topic: &mut TopicState) -> watch::Receiver<Published> {
    let now = Published { bounds: known(topic), end: topic.log.end() };
    let new = || Readers { sender: watch::Sender::new(now), stable: None };
    let receiver = topic.readers.get_or_insert_with(new).sender.subscribe();
    publish(topic);
    receiver
}

/// Wakes the readers if the bounds have changed.
pub(crate) fn publish(topic: &mut TopicState) {
    if topic.readers.take_if(|readers| readers.count() == 0).is_some() || topic.readers.is_none() {
        return;
    }
    let bounds = known(topic);
    let end = topic.log.end();
    let stable = topic.stable_end();
    let Some(readers) = &mut topic.readers else { return };
    readers.sender.send_if_modified(|old| {
        let new =
            Published { bounds: Bounds { stable: bounds.stable.max(old.bounds.stable), ..bounds }, end };
        std::mem::replace(old, new) != new
    });
    if stable < end && readers.stable.replace(stable) != Some(stable) {
        let sender = readers.sender.clone();
        // After a failed read, readers of committed messages wait until this transaction has ended.
        let raise = move |index: Result<u64, _>| {
            sender.send_modify(|it| it.bounds.stable = it.bounds.stable.max(index.unwrap_or(0)));
        };
        index_of(topic, stable, Reply::new(raise));
    }
}
