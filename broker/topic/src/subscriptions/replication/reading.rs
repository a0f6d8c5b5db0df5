//! Reads a topic's log in steps, for the scans of replicated subscriptions.

use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::table::Subscriptions;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::ids::{EntryId, Position};

const READ_LIMIT: ReadLimit = ReadLimit { entries: 256, bytes: 1 << 20 };

pub(super) fn after(position: Position) -> Position {
    Position::new(position.ledger, EntryId(position.entry.0.saturating_add(1)))
}

/// Passes some entries from `from` on to `then`. It gets none after an error, which leaves the position to a later
/// frontier or snapshot.
pub(super) fn read(
    resume: &Resume<Subscriptions>,
    from: Position,
    then: impl FnOnce(&mut Subscriptions, &TopicState, &[ReadEntry]) + Send + 'static,
) {
    resume.run(move |subs, topic| {
        let from = topic.log.clamp(from);
        let resume = subs.resume.clone();
        let outcome = topic.log.read(from, READ_LIMIT, ReadClass::CatchUp);
        topic.after_read(outcome, move |entries| {
            resume.run(|subs, topic| then(subs, topic, &entries.unwrap_or_default()));
        });
    });
}
