//! Queue locks, which orderly consumers hold. A row stores each holder, so that a lock outlasts a move of its shard.
//!
//! | Part | Fields, separated by spaces |
//! |---|---|
//! | Key | group, topic, queue id |
//! | Value | the version 1, and the holder's client id |

use bytes::Bytes;
use geminga_broker_gateway::table::{RowChange, Rows};
use geminga_common::clock::Mono;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::Duration;

/// As in RocketMQ. A client renews its locks every 20 s, and stops consuming 30 s after the last renewal.
const LOCK_TIME: Duration = Duration::from_secs(60);

/// A topic's name and a queue id.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) struct Queue(pub(crate) String, pub(crate) u32);

/// The value of each row, and when its lock ends.
pub(super) struct Locks(HashMap<Bytes, (Bytes, Mono)>);

/// A client's request for the lock of a queue.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub(super) group: &'a str,
    pub(super) queue: &'a Queue,
    pub(super) client: &'a str,
}

impl Claim<'_> {
    fn row(self) -> (Bytes, Bytes) {
        let Self { group, queue: Queue(topic, id), client } = self;
        (format!("{group} {topic} {id}").into(), format!("1 {client}").into())
    }
}

impl Locks {
    /// The previous coordinator may have renewed each lock just now.
    pub(super) fn load(rows: Rows, now: Mono) -> Self {
        Self(rows.into_iter().map(|(key, value)| (key, (value, now + LOCK_TIME))).collect())
    }

    /// Takes or renews a lock, and returns whether the client has it. Unless `may_add`, it adds no row.
    pub(super) fn lock(
        &mut self,
        claim: Claim<'_>,
        may_add: bool,
        now: Mono,
        changes: &mut Vec<RowChange>,
    ) -> bool {
        let (key, value) = claim.row();
        match self.0.get(&key) {
            Some((holder, _)) if *holder == value => {}
            Some((_, until)) if now < *until => return false,
            None if !may_add => return false,
            _ => changes.push((key.clone(), Some(value.clone()))),
        }
        self.0.insert(key, (value, now + LOCK_TIME));
        true
    }

    pub(super) fn unlock(&mut self, claim: Claim<'_>, changes: &mut Vec<RowChange>) {
        let (key, value) = claim.row();
        if self.0.get(&key).is_some_and(|(holder, _)| *holder == value) {
            self.0.remove(&key);
            changes.push((key, None));
        }
    }

    pub(super) fn expire(&mut self, now: Mono) -> Vec<RowChange> {
        self.0.extract_if(|_, (_, until)| *until <= now).map(|(key, _)| (key, None)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_has_one_holder_until_it_is_released_or_expires_also_after_a_move() {
        let queue = Queue("t".into(), 2);
        let changes = &mut Vec::new();
        let start = Mono::ZERO;
        let a = Claim { group: "g", queue: &queue, client: "a@1" };
        let b = Claim { client: "b@1", ..a };
        assert!(Locks::load(Rows::new(), start).lock(a, true, start, changes));
        assert_eq!(*changes, [("g t 2".into(), Some("1 a@1".into()))]);
        let rows = changes.drain(..).map(|(key, value)| (key, value.unwrap())).collect();
        let mut locks = Locks::load(rows, start);
        let renewed = start + LOCK_TIME / 2;
        locks.unlock(b, changes);
        assert!(!locks.lock(b, true, renewed, changes) && locks.lock(a, false, renewed, changes));
        assert!(!locks.lock(b, true, start + LOCK_TIME, changes) && changes.is_empty());
        assert!(locks.lock(b, true, renewed + LOCK_TIME, changes));
        locks.unlock(b, changes);
        assert!(locks.lock(a, true, renewed + LOCK_TIME, changes));
        assert_eq!((locks.expire(renewed + 2 * LOCK_TIME).len(), locks.is_empty()), (1, true));
    }
}
