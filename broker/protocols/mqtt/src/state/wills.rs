//! The messages that the broker publishes later for clients: wills, disconnect events and delayed messages.

use super::rows::{self, Changes, Will};
use std::collections::{BTreeSet, HashMap, HashSet};

/// The time that a client has to reconnect after its shard has moved, before its will is published.
const RECOVERY_GRACE_MS: u64 = 5000;

struct Armed {
    will: Will,
    /// Whether its connection ended because the shard moved.
    is_recovered: bool,
}

#[derive(Default)]
pub(crate) struct Wills {
    /// The wills that can still be cancelled, by key.
    armed: HashMap<String, Armed>,
    /// The due times and keys of those whose client is disconnected.
    timers: BTreeSet<(u64, String)>,
    /// The client ids and will ids of those that are being published.
    publishing: BTreeSet<(String, u64)>,
    /// Wills for the driver to publish, once the changes so far are durable.
    pub(crate) due: Vec<Will>,
    delayed_ids: HashSet<u64>,
    next_sequence: u64,
}

/// No client id contains a control character.
fn event_key(client_id: &str) -> String {
    format!("{client_id}\0")
}

/// The key of a will is its client id.
fn key_of(will: &Will) -> String {
    match (will.sequence, &will.reason) {
        (Some(sequence), _) => format!("\0{sequence:016x}"),
        (_, Some(_)) => event_key(&will.client_id),
        _ => will.client_id.clone(),
    }
}

fn save(will: &Will, changes: &mut Changes) {
    changes.put(rows::WILL, &will.id.to_string(), will);
}

impl Wills {
    fn insert(&mut self, will: Will, is_recovered: bool) {
        if let Some(sequence) = will.sequence {
            self.delayed_ids.insert(will.id);
            self.next_sequence = self.next_sequence.max(sequence + 1);
        }
        self.timers.extend(will.due_ms.map(|at_ms| (at_ms, key_of(&will))));
        self.armed.insert(key_of(&will), Armed { will, is_recovered });
    }

    fn remove(&mut self, key: &str) -> Option<Will> {
        let will = self.armed.remove(key)?.will;
        if let Some(at_ms) = will.due_ms {
            self.timers.remove(&(at_ms, key.to_owned()));
        }
        Some(will)
    }

    pub(crate) fn arm(&mut self, will: Will, changes: &mut Changes) {
        save(&will, changes);
        self.insert(will, false);
    }

    /// Adds a message with a due time, unless one with its id waits already.
    pub(crate) fn delay(&mut self, will: Will, changes: &mut Changes) {
        if !self.delayed_ids.contains(&will.id) {
            self.arm(Will { sequence: Some(self.next_sequence), ..will }, changes);
        }
    }

    /// Publishes the disconnect event of a client, if it still has one.
    pub(crate) fn report(&mut self, client_id: &str, reason: &str, changes: &mut Changes) {
        if let Some(event) = self.remove(&event_key(client_id)) {
            self.publish(Will { reason: Some(reason.to_owned()), ..event }, changes);
        }
    }

    /// `expiry_secs` is that of the client's session.
    pub(super) fn restore(&mut self, mut will: Will, expiry_secs: u32, now_ms: u64, changes: &mut Changes) {
        match will.due_ms {
            Some(0) => self.publish(will, changes),
            Some(_) => self.insert(will, false),
            None => {
                will.due_ms =
                    Some(now_ms + RECOVERY_GRACE_MS.max(u64::from(will.delay_secs.min(expiry_secs)) * 1000));
                save(&will, changes);
                self.insert(will, true);
            }
        }
    }

    pub(super) fn cancel(&mut self, client_id: &str, changes: &mut Changes) {
        for will in [self.remove(client_id), self.remove(&event_key(client_id))].into_iter().flatten() {
            changes.delete(rows::WILL, &will.id.to_string());
        }
    }

    /// Starts the will's delay, which ends with the session at the latest.
    pub(super) fn disconnect(
        &mut self,
        client_id: &str,
        expiry_secs: u32,
        now_ms: u64,
        changes: &mut Changes,
    ) {
        let Some(will) = self.remove(client_id) else { return };
        match will.delay_secs.min(expiry_secs) {
            0 => self.publish(will, changes),
            secs => self.arm(Will { due_ms: Some(now_ms + u64::from(secs) * 1000), ..will }, changes),
        }
    }

    /// Decides about the will of an earlier connection with the same client id.
    pub(super) fn reconnect(&mut self, client_id: &str, role: &str, is_resumed: bool, changes: &mut Changes) {
        self.fire(&event_key(client_id), changes);
        if is_resumed || self.armed.get(client_id).is_some_and(|it| it.is_recovered && it.will.role == role) {
            self.cancel(client_id, changes);
        } else {
            self.fire(client_id, changes);
        }
    }

    pub(super) fn fire(&mut self, key: &str, changes: &mut Changes) {
        if let Some(will) = self.remove(key) {
            self.publish(will, changes);
        }
    }

    pub(super) fn fire_due(&mut self, now_ms: u64, changes: &mut Changes) {
        while let Some((_, key)) = self.timers.first().filter(|(at_ms, _)| *at_ms <= now_ms).cloned() {
            self.fire(&key, changes);
        }
    }

    /// Whether the rows alone restore the wills, and none is being published.
    pub(crate) fn is_idle(&self) -> bool {
        self.publishing.is_empty() && !self.armed.values().any(|it| it.is_recovered)
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }

    fn publish(&mut self, mut will: Will, changes: &mut Changes) {
        will.due_ms = Some(0);
        save(&will, changes);
        self.publishing.insert((will.client_id.clone(), will.id));
        self.due.push(will);
    }

    pub(crate) fn is_publishing(&self, client_id: &str) -> bool {
        self.publishing.range((client_id.to_owned(), 0)..).next().is_some_and(|(next, _)| next == client_id)
    }

    /// Whether a will from [`Self::due`] must still be published.
    pub(crate) fn is_wanted(&self, will: &Will) -> bool {
        self.publishing.contains(&(will.client_id.clone(), will.id))
    }

    /// Discards all wills.
    pub(super) fn clear(&mut self, changes: &mut Changes) {
        let Self { armed, publishing, .. } = std::mem::take(self);
        for id in armed.values().map(|it| it.will.id).chain(publishing.iter().map(|it| it.1)) {
            changes.delete(rows::WILL, &id.to_string());
        }
    }

    /// Deletes a will that was published or refused.
    pub(crate) fn finish(&mut self, will: Will, changes: &mut Changes) {
        changes.delete(rows::WILL, &will.id.to_string());
        self.delayed_ids.remove(&will.id);
        self.publishing.remove(&(will.client_id, will.id));
    }
}
