//! Flow control and deadlines for the adds from one client to one bookie. It is a pure state machine that
//! takes the time as an argument. The *credit* is the bookie's limit on unanswered bytes; the *window* is the
//! client's limit on queued and unanswered bytes.
//!
//! The add stream calls it under its lock. The tests below check these invariants:
//! - Every accepted add completes exactly once: with a response, at its deadline, or when its stream ends.
//! - Adds are sent in the order in which they were queued. An add's number is its position in the stream.
//! - Bytes in flight never exceed the credit, except for a single larger add.
//! - Bytes queued and in flight never exceed the window, except for a single larger add.
//! - An add that timed out keeps its credit until the bookie answers or the stream ends, because the bookie
//!   still holds its bytes.

use super::batch_encoding::wire_size;
use crate::rpc::{Add, AddError};
use geminga_common::ids::Incarnation;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A protocol violation by the bookie, such as a response to no request. The stream must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Violation(pub(crate) &'static str);

struct Queued<D> {
    incarnation: Incarnation,
    add: Add,
    done: D,
    bytes: usize,
    due: Instant,
}

struct InFlight<D> {
    /// The callback that receives the add's result; `None` once the add has completed.
    done: Option<D>,
    answered: bool,
    bytes: usize,
    sent: Instant,
    due: Instant,
}

/// Limits for the adds to one bookie.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum bytes in one batch.
    pub(crate) batch: usize,
    /// Maximum bytes queued and in flight.
    pub(crate) window: usize,
    /// Time until an unanswered add fails with `Unknown`.
    pub(crate) deadline: Duration,
}

/// The queued and in-flight adds. `D` is the type of an add's completion callback.
pub(crate) struct Window<D> {
    limits: Limits,
    queue: VecDeque<Queued<D>>,
    queued_bytes: usize,
    flight: VecDeque<InFlight<D>>,
    flight_bytes: usize,
    /// Sequence number of the first add in `flight`.
    first: u64,
    credit: usize,
}

pub(crate) type Answer<D> = (D, Result<(), AddError>);

impl<D> Window<D> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            queue: VecDeque::new(),
            queued_bytes: 0,
            flight: VecDeque::new(),
            flight_bytes: 0,
            first: 0,
            credit: 0,
        }
    }

    /// Queues an add. If that would exceed the limit on queued and in-flight bytes, returns its callback with
    /// the error.
    pub(crate) fn offer(
        &mut self,
        to: Incarnation,
        add: Add,
        done: D,
        now: Instant,
    ) -> Result<(), Answer<D>> {
        let bytes = wire_size(&add);
        let used = self.queued_bytes + self.flight_bytes;
        if used > 0 && used + bytes > self.limits.window {
            return Err((done, Err(AddError::Unknown("the add queue for this bookie is full"))));
        }
        self.queued_bytes += bytes;
        let due = now + self.limits.deadline;
        self.queue.push_back(Queued { incarnation: to, add, done, bytes, due });
        Ok(())
    }

    /// Starts a new stream on which up to `credit` bytes may be unanswered.
    pub(crate) fn opened(&mut self, credit: usize) {
        debug_assert!(self.flight.is_empty(), "the previous stream left adds in flight");
        self.credit = credit;
        self.first = 0;
    }

    /// Takes the next batch of adds from the queue. A batch ends at the batch size limit, at the bookie's
    /// limit on unanswered bytes, or before an add for another bookie incarnation.
    pub(crate) fn next_batch(&mut self, now: Instant) -> Option<(Incarnation, Vec<Add>)> {
        let incarnation = self.queue.front()?.incarnation;
        let mut adds = Vec::new();
        let mut taken = 0;
        while let Some(front) = self.queue.front() {
            let fits =
                self.flight_bytes + front.bytes <= self.credit || (self.flight.is_empty() && self.credit > 0);
            let full = !adds.is_empty() && taken + front.bytes > self.limits.batch;
            if !fits || full || front.incarnation != incarnation {
                break;
            }
            let Some(Queued { add, done, bytes, due, .. }) = self.queue.pop_front() else { break };
            taken += bytes;
            self.queued_bytes -= bytes;
            self.flight_bytes += bytes;
            self.flight.push_back(InFlight { done: Some(done), answered: false, bytes, sent: now, due });
            adds.push(add);
        }
        (!adds.is_empty()).then_some((incarnation, adds))
    }

    /// Handles a response to `count` adds that start at sequence number `first`. Returns the latency of the
    /// last one.
    pub(crate) fn answered(
        &mut self,
        (first, count): (u64, u64),
        result: &Result<(), AddError>,
        now: Instant,
        completions: &mut Vec<Answer<D>>,
    ) -> Result<Option<Duration>, Violation> {
        let from = first.checked_sub(self.first).filter(|from| *from < self.flight.len() as u64);
        let from = from.ok_or(Violation("response to an unknown add"))? as usize;
        if count == 0 || count > (self.flight.len() - from) as u64 {
            return Err(Violation("response covers more adds than are in flight"));
        }
        let mut took = None;
        for in_flight in self.flight.range_mut(from..from + count as usize) {
            if std::mem::replace(&mut in_flight.answered, true) {
                return Err(Violation("duplicate response to an add"));
            }
            self.flight_bytes -= in_flight.bytes;
            took = Some(now.saturating_duration_since(in_flight.sent));
            completions.extend(in_flight.done.take().map(|done| (done, result.clone())));
        }
        while self.flight.front().is_some_and(|in_flight| in_flight.answered) {
            self.flight.pop_front();
            self.first += 1;
        }
        Ok(took)
    }

    /// Returns the earliest deadline of any incomplete add.
    pub(crate) fn due(&self) -> Option<Instant> {
        let in_flight =
            self.flight.iter().find(|in_flight| in_flight.done.is_some()).map(|in_flight| in_flight.due);
        in_flight.or_else(|| self.queue.front().map(|queued| queued.due))
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.limits.deadline
    }

    /// Fails the adds whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Instant, completions: &mut Vec<Answer<D>>) {
        let late = || Err(AddError::Unknown("timed out"));
        for in_flight in self.flight.iter_mut().take_while(|in_flight| in_flight.due <= now) {
            completions.extend(in_flight.done.take().map(|done| (done, late())));
        }
        while let Some(queued) = self.queue.pop_front_if(|queued| queued.due <= now) {
            self.queued_bytes -= queued.bytes;
            completions.push((queued.done, late()));
        }
    }

    /// Fails all queued and in-flight adds because the stream ended or could not be opened.
    pub(crate) fn broken(&mut self, why: &'static str, completions: &mut Vec<Answer<D>>) {
        let in_flight = self.flight.drain(..).filter_map(|in_flight| in_flight.done);
        let queued = self.queue.drain(..).map(|queued| queued.done);
        completions.extend(in_flight.chain(queued).map(|done| (done, Err(AddError::Unknown(why)))));
        (self.queued_bytes, self.flight_bytes, self.first, self.credit) = (0, 0, 0, 0);
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{LedgerId, Term};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const ROW: usize = 48;

    fn limits(batch: usize, window: usize) -> Limits {
        Limits { batch, window, deadline: Duration::from_secs(3) }
    }

    /// Returns an add without entries, which has the smallest possible size on the wire.
    fn add(n: u64) -> Add {
        Add { ledger: LedgerId(n), term: Term(1), lac: None, lafr: None, attributes: None, entries: vec![] }
    }

    fn sent(batch: Option<(Incarnation, Vec<Add>)>) -> Vec<u64> {
        batch.map_or(vec![], |(_, adds)| adds.iter().map(|add| add.ledger.0).collect())
    }

    fn filled(limits: Limits, count: u64, now: Instant) -> Window<u64> {
        let mut window = Window::new(limits);
        (0..count).for_each(|n| window.offer(Incarnation(1), add(n), n, now).unwrap());
        window
    }

    #[test]
    fn batches_close_at_their_size_at_the_credit_and_at_another_incarnation() {
        let now = Instant::now();
        let mut window = filled(limits(3 * ROW, 100 * ROW), 8, now);
        assert!(sent(window.next_batch(now)).is_empty(), "without a stream there is no credit");
        window.opened(5 * ROW);
        assert_eq!(sent(window.next_batch(now)), [0, 1, 2]);
        assert_eq!(sent(window.next_batch(now)), [3, 4]);
        assert!(sent(window.next_batch(now)).is_empty());
        let mut completions = vec![];
        window.answered((0, 1), &Ok(()), now, &mut completions).unwrap();
        assert_eq!(sent(window.next_batch(now)), [5]);
        window.offer(Incarnation(2), add(9), 9, now).unwrap();
        window.answered((1, 5), &Ok(()), now, &mut completions).unwrap();
        assert_eq!(sent(window.next_batch(now)), [6, 7]);
        assert_eq!(window.next_batch(now).unwrap().0, Incarnation(2));
    }

    #[test]
    fn add_larger_than_credit_or_window_is_sent_alone() {
        let now = Instant::now();
        let mut window = filled(limits(10 * ROW, ROW / 2), 1, now);
        assert!(window.offer(Incarnation(1), add(1), 1, now).is_err(), "not beside another");
        window.opened(1);
        assert_eq!(sent(window.next_batch(now)), [0]);
        window.answered((0, 1), &Ok(()), now, &mut vec![]).unwrap();
        window.offer(Incarnation(1), add(2), 2, now).unwrap();
        assert_eq!(sent(window.next_batch(now)), [2]);
    }

    #[test]
    fn timed_out_add_keeps_its_credit() {
        let now = Instant::now();
        let mut window = filled(limits(10 * ROW, 100 * ROW), 2, now);
        window.opened(2 * ROW);
        window.next_batch(now);
        let later = now + Duration::from_secs(3);
        let mut completions = vec![];
        window.expire(later, &mut completions);
        assert_eq!(completions.len(), 2);
        window.offer(Incarnation(1), add(2), 2, later).unwrap();
        assert!(sent(window.next_batch(later)).is_empty(), "the bookie still holds the bytes");
        window.answered((0, 2), &Ok(()), later, &mut completions).unwrap();
        assert_eq!(completions.len(), 2, "told once");
        assert_eq!(sent(window.next_batch(later)), [2]);
    }

    #[test]
    fn unexpected_responses_are_protocol_violations() {
        let now = Instant::now();
        let mut window = filled(limits(10 * ROW, 100 * ROW), 3, now);
        window.opened(10 * ROW);
        window.next_batch(now);
        let mut answer = |range| window.answered(range, &Ok(()), now, &mut vec![]).is_ok();
        assert!(!answer((3, 1)) && !answer((0, 4)) && !answer((1, u64::MAX)) && !answer((0, 0)));
        assert!(answer((1, 1)));
        assert!(!answer((1, 1)), "a second answer");
        assert!(answer((0, 1)));
        assert!(!answer((0, 1)), "numbers below are settled");
    }

    #[derive(Clone, Debug)]
    enum Step {
        Offer(u64),
        Batch,
        Answer(prop::sample::Index, u64),
        Wait,
        Break,
        Open(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (1_u64..3).prop_map(Step::Offer),
            4 => Just(Step::Batch),
            4 => (any::<prop::sample::Index>(), 1_u64..4).prop_map(|(at, n)| Step::Answer(at, n)),
            1 => Just(Step::Wait),
            1 => Just(Step::Break),
            1 => (1_u64..6).prop_map(Step::Open),
        ]
    }

    proptest! {
        #[test]
        fn every_add_completes_once_and_limits_hold(steps in prop::collection::vec(step(), 0..200)) {
            let (mut window, mut now, mut offered) = (Window::new(limits(3 * ROW, 8 * ROW)), Instant::now(), 0);
            let (mut completions, mut counts) = (vec![], BTreeMap::<u64, u32>::new());
            let (mut last_sent, mut open) = (None, false);
            for step in steps {
                match step {
                    Step::Offer(incarnation) => {
                        if let Err(refused) = window.offer(Incarnation(incarnation), add(offered), offered, now) {
                            completions.push(refused);
                        }
                        offered += 1;
                    }
                    Step::Batch => for n in sent(window.next_batch(now)) {
                        prop_assert!(last_sent.is_none_or(|last| last < n), "order");
                        last_sent = Some(n);
                    },
                    Step::Answer(at, count) if !window.flight.is_empty() => {
                        let first = window.first + at.index(window.flight.len()) as u64;
                        if window.answered((first, count), &Ok(()), now, &mut completions).is_err() {
                            window.broken("violation", &mut completions);
                            open = false;
                        }
                    }
                    Step::Wait => {
                        now += Duration::from_secs(2);
                        window.expire(now, &mut completions);
                    }
                    Step::Open(rows) if !open => {
                        window.opened(rows as usize * ROW);
                        open = true;
                    }
                    Step::Break => {
                        window.broken("test", &mut completions);
                        open = false;
                    }
                    _ => {}
                }
                prop_assert!(window.flight_bytes <= window.credit.max(ROW));
                prop_assert!(window.flight_bytes + window.queued_bytes <= 8 * ROW);
                prop_assert!(window.due().is_none_or(|due| due > now), "nothing is overdue after a look");
            }
            window.broken("end", &mut completions);
            completions.iter().for_each(|(n, _)| *counts.entry(*n).or_default() += 1);
            prop_assert_eq!(counts.len() as u64, offered);
            prop_assert!(counts.values().all(|count| *count == 1));
        }
    }
}
