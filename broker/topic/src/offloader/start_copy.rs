//! Decides when the start of the log is copied to the object store. Objects outlive their hidden and trimmed
//! messages, and without the copy a rebuild would bring those back.

use crate::compacted_view::START;
use crate::state::TopicState;
use geminga_broker_storage::managed_ledger::side::SideObject;
use geminga_common::checksum::crc32c;
use geminga_offload::format::derived::Start;
use geminga_offload::key::AttemptId;
use prost::Message as _;

/// The shortest time between two copies.
const PAUSE_MIN_MS: u64 = 60_000;
const PAUSE_MAX_MS: u64 = 86_400_000;
/// Retention causes about this many copies in the lifetime of a ledger, however many ledgers the topic has.
const COPIES_PER_LIFETIME: u64 = 1000;
/// The version of a copy that concerns only objects which await their deletion.
const FINAL: u64 = u64::MAX;

/// The next change of the copy.
pub(super) enum Step {
    /// Uploads the start with this version.
    Put(u64, Start),
    Remove(AttemptId),
}

/// A number that changes when messages are hidden, which the topic record does not show.
pub(super) fn mark(topic: &TopicState) -> u64 {
    let start = topic.start;
    let deleted = topic.batches.as_ref().map_or(0, |index| index.truncated.0);
    [start.log.ledger.0.rotate_left(32), start.log.entry.0, start.index]
        .into_iter()
        .fold(deleted, u64::wrapping_add)
}

/// The next step, and its time in milliseconds since 1970. `copy` is the current copy. `had_ledgers` says whether
/// the store has held a ledger since the previous step.
pub(super) fn next(
    topic: &mut TopicState,
    copy: Option<&SideObject>,
    had_ledgers: bool,
) -> Option<(u64, Step)> {
    let now_ms = topic.wall_ms();
    let hidden = topic.start;
    let (deleted_index, deleted) = topic.batches.as_ref().map_or((0, START), |index| index.truncated);
    let ledger = topic.log.ledgers()?;
    let first = ledger.first_position();
    let first_index = ledger.stored_indexes().start;
    let mut view = hidden.view;
    let mut index = hidden.index;
    if topic.compacted.is_none() {
        view = view.max(first);
        index = index.max(first_index);
    }
    let log = hidden.log.max(first);
    let start = Start { log: log.into(), view: view.into(), index, deleted: deleted.into(), deleted_index };
    let has_ledgers = ledger.offloaded_bytes() > 0;
    let has_view = ledger.side_objects().iter().any(|object| object.kind().is_none());
    let is_needed = ((has_ledgers || has_view) && index.max(deleted_index) > 0)
        || (has_ledgers && (first_index > 0 || log > first));
    let version = match (is_needed, has_ledgers) {
        (false, _) => FINAL,
        (true, true) => version_of(&start),
        (true, false) => version_of(&Start { log: START.into(), ..start }),
    };
    let put = Step::Put(version, start);
    if had_ledgers && !has_ledgers {
        return Some((0, put));
    }
    let Some((copied, object)) = copy.and_then(|it| Some((it.version, it.offload.object()?))) else {
        return is_needed.then_some((0, put));
    };
    if copied == version {
        return (!is_needed)
            .then(|| (object.begun_ms + ledger.removal_grace_ms(), Step::Remove(object.attempt)));
    }
    let age_ms = now_ms.saturating_sub(ledger.ledger_start_ms(first).unwrap_or(now_ms));
    Some((object.begun_ms + pause_ms(copied, version, age_ms), put))
}

/// The upper half changes when a client deletes messages.
fn version_of(start: &Start) -> u64 {
    (start.deleted_index << 32) | u64::from(crc32c(&start.encode_to_vec()))
}

/// The time between copies of these versions, for a topic whose first ledger has this age.
fn pause_ms(old: u64, new: u64, age_ms: u64) -> u64 {
    if old >> 32 == new >> 32 {
        (age_ms / COPIES_PER_LIFETIME).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS)
    } else {
        PAUSE_MIN_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_history_is_trimmed_many_times_per_copy_but_a_deletion_is_copied_soon() {
        let version = |index, deleted_index| version_of(&Start { index, deleted_index, ..Start::default() });
        for ledger_ms in [1000, 60_000, 3_600_000] {
            let age_ms = 100_000 * ledger_ms;
            assert!(pause_ms(version(1, 7), version(2, 7), age_ms) >= 24 * ledger_ms);
            assert_eq!(pause_ms(version(1, 7), version(1, 8), age_ms), PAUSE_MIN_MS);
        }
    }
}
