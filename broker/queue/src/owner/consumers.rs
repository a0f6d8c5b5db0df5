//! The consumers of a queue, and the choice of the next one.

use crate::link::{Notice, Sink};
use crate::types::{ConsumerOptions, QueueError};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A link, and the consumer's id within it.
pub(super) type Key = (u64, u64);

struct Consumer {
    /// With the remaining credit.
    options: ConsumerOptions,
    bytes: i64,
    notices: Sink<Notice>,
    joined: u64,
    /// When it was last served.
    served: u64,
}

#[derive(Default)]
pub(super) struct Consumers {
    all: BTreeMap<Key, Consumer>,
    /// Those that may get a message, in the order in which they do.
    available: BTreeSet<(Reverse<i64>, u64, Key)>,
    is_single_active: bool,
    active: Option<Key>,
    /// A logical time.
    now: u64,
}

impl Consumers {
    pub(super) fn new(is_single_active: bool) -> Self {
        Self { is_single_active, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn has_credit(&self) -> bool {
        !self.available.is_empty()
    }

    fn update(&mut self, key: Key, change: impl FnOnce(&mut Consumer)) {
        let Some(it) = self.all.get_mut(&key) else { return };
        self.available.remove(&(Reverse(it.options.priority), it.served, key));
        change(it);
        if it.options.credit > 0 && it.bytes > 0 && (!self.is_single_active || self.active == Some(key)) {
            self.available.insert((Reverse(it.options.priority), it.served, key));
        }
    }

    pub(super) fn add(
        &mut self,
        key: Key,
        options: ConsumerOptions,
        bytes: i64,
        notices: Sink<Notice>,
    ) -> Result<(), QueueError> {
        if self.all.values().next().is_some_and(|other| other.options.exclusive || options.exclusive) {
            return Err(QueueError::ExclusiveConsumer);
        }
        self.now += 1;
        self.all.insert(key, Consumer { options, bytes, notices, joined: self.now, served: self.now });
        self.active.get_or_insert(key);
        self.update(key, |_| {});
        Ok(())
    }

    pub(super) fn credit(&mut self, key: Key, messages: u32, bytes: i64) {
        self.update(key, |it| {
            (it.options.credit, it.bytes) = (it.options.credit.saturating_add(messages), it.bytes + bytes)
        });
    }

    /// Returns whether the last consumer was among the removed.
    pub(super) fn remove(&mut self, is_removed: impl Fn(&Key) -> bool) -> bool {
        let had_any = !self.all.is_empty();
        self.all.retain(|key, _| !is_removed(key));
        self.available.retain(|(_, _, key)| !is_removed(key));
        self.active = self.all.iter().min_by_key(|(_, it)| it.joined).map(|(key, _)| *key);
        self.active.into_iter().for_each(|key| self.update(key, |_| {}));
        had_any && self.all.is_empty()
    }

    /// Charges a message to the next consumer.
    pub(super) fn serve(&mut self, bytes: usize) -> Option<(Key, &Sink<Notice>)> {
        self.now += 1;
        let (key, now) = (self.available.first()?.2, self.now);
        self.update(key, |it| {
            (it.options.credit, it.bytes, it.served) = (it.options.credit - 1, it.bytes - bytes as i64, now)
        });
        Some((key, &self.all.get(&key)?.notices))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn with_priorities(is_single_active: bool, priorities: &[i64]) -> Consumers {
        let mut consumers = Consumers::new(is_single_active);
        for (id, &priority) in (0..).zip(priorities) {
            let options = ConsumerOptions { exclusive: false, priority, credit: 2 };
            consumers.add((0, id), options, 100, Arc::new(|_, _| {})).unwrap();
        }
        consumers
    }

    fn drain(consumers: &mut Consumers, bytes: usize) -> Vec<u64> {
        std::iter::from_fn(|| consumers.serve(bytes).map(|(key, _)| key.1)).collect()
    }

    #[test]
    fn consumers_of_one_priority_take_turns_within_their_credit() {
        assert_eq!(drain(&mut with_priorities(false, &[0, 5, 0]), 1), [1, 1, 0, 2, 0, 2]);
        assert_eq!(drain(&mut with_priorities(false, &[0, 5, 0]), 500), [1, 0, 2]);
    }

    #[test]
    fn the_oldest_consumer_is_the_single_active_one() {
        let mut consumers = with_priorities(true, &[0, 0, 0]);
        assert_eq!(drain(&mut consumers, 1), [0, 0]);
        assert!(!consumers.remove(|key| key.1 == 0));
        assert_eq!(drain(&mut consumers, 1), [1, 1]);
        assert!(consumers.remove(|_| true));
    }
}
