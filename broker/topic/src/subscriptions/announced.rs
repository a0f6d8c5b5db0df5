//! Keeps a topic's last message for the readers that have been told its id.
//!
//! A reader has no cursor, so it does not prevent trimming. But one that knows the last id waits until that message or a
//! later one arrives, and would wait forever if the last ledger were trimmed in between.

use super::subscription::Subscription;
use super::tracked_map::TrackedMap;
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a reader that does not read keeps the message.
const HOLD_MAX: Duration = Duration::from_secs(60);

/// For each reader, the last message id that the broker sent it, and until when that message is kept.
#[derive(Default)]
pub(super) struct Announced(BTreeMap<SubscriptionName, (Position, Mono)>);

fn awaits(reader: &Subscription, last: Position) -> bool {
    reader.reading.is_some() || reader.dispatcher.read_position() <= last
}

impl Announced {
    /// Returns whether a hold has begun. Asking again does not extend one.
    pub(super) fn add(&mut self, reader: &Subscription, last: Position, now: Mono) -> bool {
        let is_new = !reader.is_durable() && awaits(reader, last) && !self.0.contains_key(&reader.name);
        if is_new {
            self.0.insert(reader.name.clone(), (last, now + HOLD_MAX));
        }
        is_new
    }

    /// Ends the holds of the readers that have got their message, have left, or have taken too long.
    pub(super) fn update(&mut self, subs: &TrackedMap, now: Mono) {
        self.0
            .retain(|name, (last, until)| now < *until && subs.get(name).is_some_and(|it| awaits(it, *last)));
    }

    /// The first entry to keep.
    pub(super) fn floor(&self) -> Option<Position> {
        self.0.values().map(|(last, _)| *last).min()
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.0.values().map(|(_, until)| *until).min()
    }
}
