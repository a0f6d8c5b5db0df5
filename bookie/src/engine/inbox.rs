//! The requests that wait for a journal thread, and the rules for starting a journal write. No I/O.
//!
//! Small requests and large adds have a lane each. A write takes requests of one lane, and a lane's group commit
//! counts only its own writes, so a small add starts its write at once beside large ones.

use crate::Config;
use crate::shard::Op;
use geminga_bookie_client::lanes::{Lane, Lanes, Ticket};
use geminga_common::clock::Mono;
use parking_lot::Condvar;
use std::sync::Arc;

#[derive(Default)]
struct LaneState {
    bytes: usize,
    /// Since when the lane's requests have been collecting.
    since: Mono,
    /// The number of threads that are writing for this lane.
    claimed: usize,
}

#[derive(Default)]
pub(super) struct Inbox {
    ops: Lanes<Op>,
    lanes: [LaneState; 2],
    /// The sleeping journal threads. The last one is woken first, because its memory is still in a core's cache.
    pub(super) sleeping: Vec<Arc<Condvar>>,
    /// A journal thread was woken and has not looked at the queue yet, so no other needs to be.
    pub(super) waking: bool,
    /// The write cache or the journal is full: wait for a flush or a new journal file.
    pub(super) blocked: bool,
    pub(super) marker_at: Option<Mono>,
    pub(super) marker_watched: bool,
    pub(super) stop: bool,
}

impl Inbox {
    pub(super) fn queued(&self) -> usize {
        self.ops.len()
    }

    /// Wakes a journal thread, and returns whether one was asleep.
    pub(super) fn wake_one(&mut self) -> bool {
        self.sleeping.pop().inspect(|wakeup| _ = wakeup.notify_one()).is_some()
    }

    pub(super) fn bytes(&self) -> usize {
        self.lanes.iter().map(|lane| lane.bytes).sum()
    }

    /// The number of journal writes in flight.
    pub(super) fn claimed(&self) -> usize {
        self.lanes.iter().map(|lane| lane.claimed).sum()
    }

    pub(super) fn push(&mut self, op: Op, config: &Config, now: Mono) {
        let bytes = op.bytes();
        let lane = &mut self.lanes[self.ops.push(op.ledger(), bytes >= config.large_add_bytes, op) as usize];
        if lane.bytes == 0 {
            lane.since = now;
        }
        lane.bytes += bytes;
    }

    /// When a lane's next write may start. Both thresholds grow with its writes in flight, because a small write
    /// costs as much as a large one.
    fn due(&self, lane: Lane, config: &Config) -> Option<Mono> {
        let LaneState { bytes, since, claimed } = self.lanes[lane as usize];
        // Large adds leave one thread to the others.
        let has_thread = self.claimed() < config.journal_in_flight
            && (lane == Lane::Small || claimed == 0 || claimed + 1 < config.journal_in_flight);
        self.ops.front(lane).filter(|_| has_thread && !self.blocked)?;
        Some(if bytes >= config.batch_bytes * claimed {
            Mono::ZERO
        } else {
            since + config.batch_age * claimed as u32
        })
    }

    /// When the next write may start, if no other ends before.
    pub(super) fn next_due(&self, config: &Config) -> Option<Mono> {
        self.ops.in_turn().into_iter().filter_map(|lane| self.due(lane, config)).min()
    }

    /// The lane whose write may start now.
    pub(super) fn ready(&self, config: &Config, now: Mono) -> Option<Lane> {
        self.ops.in_turn().into_iter().find(|lane| self.due(*lane, config).is_some_and(|due| due <= now))
    }

    pub(super) fn claim(&mut self, lane: Lane) {
        self.lanes[lane as usize].claimed += 1;
        self.marker_at = None;
    }

    /// Ends a write. Until now, the small adds of its ledgers have joined their large ones.
    pub(super) fn release(&mut self, lane: Lane, tickets: &mut Vec<Ticket>) {
        self.lanes[lane as usize].claimed -= 1;
        tickets.drain(..).for_each(|ticket| self.ops.release(ticket));
    }

    /// Removes the requests of one write.
    pub(super) fn take(&mut self, lane: Lane, config: &Config, now: Mono) -> Vec<(Op, Ticket)> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(more) = self.ops.front(lane).map(Op::bytes)
            && (bytes == 0 || bytes + more <= config.batch_bytes_max())
        {
            bytes += more;
            taken.extend(self.ops.pop(lane));
        }
        let state = &mut self.lanes[lane as usize];
        state.bytes -= bytes;
        state.since = now;
        taken
    }

    /// Puts back requests for which the shard has no space yet.
    pub(super) fn block(&mut self, lane: Lane, rest: impl DoubleEndedIterator<Item = (Op, Ticket)>) {
        for (op, ticket) in rest.rev() {
            self.lanes[lane as usize].bytes += op.bytes();
            self.ops.restore(lane, op, ticket);
        }
        self.blocked = true;
    }

    /// Removes all requests, at shutdown.
    pub(super) fn take_all(&mut self) -> Vec<Op> {
        self.lanes.iter_mut().for_each(|lane| lane.bytes = 0);
        std::iter::from_fn(|| self.ops.pop_oldest()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::AddCallback;
    use crate::test_values::{config, patterned};
    use geminga_bookie_client::rpc::Add;
    use geminga_common::ids::{LedgerId, Term};

    fn add(ledger: u64, size: usize) -> Op {
        let entries = vec![patterned(ledger, 0, size)];
        let add =
            Add { ledger: LedgerId(ledger), term: Term(1), lac: None, lafr: None, attributes: None, entries };
        Op::Add {
            add,
            copies: false,
            checked: Ok(()),
            stored: None,
            done: AddCallback::unmeasured(Box::new(drop)),
        }
    }

    #[test]
    fn a_small_add_starts_its_write_while_large_ones_are_written_and_queued() {
        let config = config(false);
        let mut inbox = Inbox::default();
        let now = Mono::ZERO;
        (0..20).for_each(|_| inbox.push(add(1, 1 << 20), &config, now));
        while let Some(lane) = inbox.ready(&config, now) {
            inbox.claim(lane);
            assert_eq!((lane, inbox.take(lane, &config, now).len()), (Lane::Bulk, 1));
        }
        assert_eq!((inbox.claimed(), inbox.next_due(&config)), (config.journal_in_flight - 1, None));
        inbox.push(add(1, 100), &config, now);
        assert_eq!(inbox.ready(&config, now), None, "it follows the large adds of its ledger");
        inbox.push(add(2, 100), &config, now);
        assert_eq!(inbox.ready(&config, now), Some(Lane::Small));
        let taken = inbox.take(Lane::Small, &config, now);
        assert_eq!(taken.iter().map(|(op, _)| op.ledger()).collect::<Vec<_>>(), [Some(LedgerId(2))]);
    }
}
