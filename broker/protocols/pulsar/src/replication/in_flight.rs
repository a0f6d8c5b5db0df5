//! Matches receipts to a replicator's sends, and says how far its cursor may move. No I/O.
//!
//! Pulsar confirms a duplicate at once, so a receipt can overtake those of earlier sends.

use geminga_broker_topic::SequenceIds;
use geminga_broker_topic::replicator::Progress;
use std::collections::VecDeque;

struct Sent {
    /// The ids of the receipt; `None` once it has arrived. `highest` is compared only if it is set.
    awaited: Option<SequenceIds>,
    /// The send's entry, and the skipped entries that follow it.
    progress: Progress,
}

#[derive(Default)]
pub(super) struct InFlight {
    sends: VecDeque<Sent>,
    confirmed: Progress,
}

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.sends.len()
    }

    pub(super) fn sent(&mut self, receipt: SequenceIds, progress: Progress) {
        self.sends.push_back(Sent { awaited: Some(receipt), progress });
    }

    pub(super) fn skipped(&mut self, progress: Progress) {
        self.sends.back_mut().map_or(&mut self.confirmed, |last| &mut last.progress).extend(progress);
    }

    /// Records a receipt. Returns the entries of its send, or `None` if no send waits for it.
    pub(super) fn received(&mut self, (first, highest): (u64, u64)) -> Option<Progress> {
        let matches = |ids: SequenceIds| ids.first == first && ids.highest.is_none_or(|it| it == highest);
        let send = self.sends.iter_mut().find(|send| send.awaited.is_some_and(matches))?;
        send.awaited = None;
        Some(send.progress)
    }

    /// Removes the entries before the first unconfirmed send.
    pub(super) fn take_confirmed(&mut self) -> Progress {
        while let Some(send) = self.sends.pop_front_if(|send| send.awaited.is_none()) {
            self.confirmed.extend(send.progress);
        }
        std::mem::take(&mut self.confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{EntryId, LedgerId, Position};

    #[test]
    fn neither_a_skipped_entry_nor_an_early_receipt_passes_an_unconfirmed_send() {
        let entry = |id| Progress::of_entry(Position::new(LedgerId(7), EntryId(id)), 10, 1, id % 2 == 1);
        let mut in_flight = InFlight::default();
        for id in [0, 2] {
            in_flight.skipped(entry(id));
            in_flight.sent(SequenceIds { first: 7, highest: Some(id + 1) }, entry(id + 1));
        }
        assert_eq!(
            [(7, 3), (7, 3), (7, 2)].map(|ids| in_flight.received(ids).is_some()),
            [true, false, false]
        );
        assert_eq!(in_flight.take_confirmed(), entry(0));
        in_flight.received((7, 1)).unwrap();
        let mut rest = Progress::default();
        (1..4).for_each(|id| rest.extend(entry(id)));
        assert_eq!((in_flight.take_confirmed(), in_flight.len()), (rest, 0));
    }
}
