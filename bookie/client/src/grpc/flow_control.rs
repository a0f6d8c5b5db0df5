//! Flow control and deadlines for the adds from one client to one bookie. It is a pure state machine that
//! takes the time as an argument. The *credit* is the bookie's limit on unanswered bytes; the *window* is the
//! client's limit on queued and unanswered bytes.
//!
//! The add stream calls it under its lock. The tests below check these invariants:
//! - Every accepted add completes exactly once: with a response, at its deadline, or when its stream ends.
//! - The adds of a ledger are sent in the order in which they were queued. Small adds may overtake the large ones
//!   of other ledgers. An add's number is its position in the stream.
//! - Bytes in flight never exceed the credit, except for a single larger add.
//! - Bytes queued and in flight never exceed the window, except for a single larger add. The streams to one bookie share it.
//! - An add that timed out keeps its credit until the bookie answers or the stream ends, because the bookie
//!   still holds its bytes.
//!
//! The deadline detects a bookie that has stopped, not one that has a long queue. It is therefore extended
//! whenever the bookie answers its oldest add, and while that add is so large that it may still be on its way.

use super::BACKLOG_BYTES;
use super::batch_encoding::wire_size;
use crate::lanes::{LARGE_ADD_BYTES, Lane, Lanes};
use crate::rpc::{Add, AddError};
use geminga_common::ids::Incarnation;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Extensions end at this multiple of the deadline.
const DEADLINES_MAX: u32 = 10;
/// The time that each full MiB of an add may take in addition to the deadline.
const TIME_PER_MIB: Duration = Duration::from_millis(250);
/// A deadline check that is this late shows that this process was stalled.
const STALL: Duration = Duration::from_millis(100);
/// The latency of an add that waited behind more bytes than this is scaled down to this amount. Under
/// saturation the whole queue forms at the slowest bookie, even if it is only slightly slower.
const LATENCY_BYTES: usize = 1 << 20;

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
    /// Bytes that were unanswered when the add was sent, including its own.
    depth: usize,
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
    queue: Lanes<Queued<D>>,
    queued_bytes: usize,
    flight: VecDeque<InFlight<D>>,
    flight_bytes: usize,
    /// Sequence number of the first add in `flight`.
    first: u64,
    credit: usize,
    /// The bytes that the other streams to the bookie have queued and in flight.
    pub(crate) elsewhere: usize,
    /// No add times out before this time.
    extended_to: Option<Instant>,
    /// Whether the deadline was extended for a stall of this process since the bookie last made progress.
    stall_excused: bool,
}

pub(crate) type Answer<D> = (D, Result<(), AddError>);

impl<D> Window<D> {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            queue: Lanes::default(),
            queued_bytes: 0,
            flight: VecDeque::new(),
            flight_bytes: 0,
            first: 0,
            credit: 0,
            elsewhere: 0,
            extended_to: None,
            stall_excused: false,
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
        let used = self.used() + self.elsewhere;
        if used > 0 && used + bytes > self.limits.window {
            return Err((done, Err(AddError::Unknown("the add queue for this bookie is full"))));
        }
        self.queued_bytes += bytes;
        let due = now + self.limits.deadline;
        self.queue.push(
            Some(add.ledger),
            bytes >= LARGE_ADD_BYTES,
            Queued { incarnation: to, add, done, bytes, due },
        );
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
        let lane = self.queue.in_turn().into_iter().find(|lane| self.queue.front(*lane).is_some())?;
        let incarnation = self.queue.front(lane)?.incarnation;
        // A small add that comes now must wait for this batch.
        let limit = if lane == Lane::Bulk { self.limits.batch / 4 } else { self.limits.batch };
        let mut adds = Vec::new();
        let mut taken = 0;
        while let Some(front) = self.queue.front(lane) {
            let fits =
                self.flight_bytes + front.bytes <= self.credit || (self.flight.is_empty() && self.credit > 0);
            let full = !adds.is_empty() && taken + front.bytes > limit;
            if !fits || full || front.incarnation != incarnation {
                break;
            }
            let Some((Queued { add, done, bytes, due, .. }, ticket)) = self.queue.pop(lane) else { break };
            self.queue.release(ticket);
            taken += bytes;
            self.queued_bytes -= bytes;
            self.flight_bytes += bytes;
            let done = Some(done);
            let depth = self.flight_bytes;
            self.flight.push_back(InFlight { done, answered: false, bytes, depth, sent: now, due });
            adds.push(add);
        }
        (!adds.is_empty()).then_some((incarnation, adds))
    }

    /// Handles a response to `count` adds that start at sequence number `first`. Returns the latency of the
    /// last one, scaled to [`LATENCY_BYTES`].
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
            took = Some((now.saturating_duration_since(in_flight.sent), in_flight.depth));
            completions.extend(in_flight.done.take().map(|done| (done, result.clone())));
        }
        while self.flight.front().is_some_and(|in_flight| in_flight.answered) {
            self.flight.pop_front();
            self.first += 1;
        }
        if from == 0 {
            self.extended_to = Some(now + self.limits.deadline);
            self.stall_excused = false;
        }
        Ok(took.map(|(took, depth)| match depth > LATENCY_BYTES {
            true => took.mul_f64(LATENCY_BYTES as f64 / depth as f64),
            false => took,
        }))
    }

    /// Returns when the next add times out. One that was overtaken does not time out before those ahead of it.
    pub(crate) fn due(&self) -> Option<Instant> {
        let in_flight =
            self.flight.iter().find(|in_flight| in_flight.done.is_some()).map(|in_flight| in_flight.due);
        in_flight.into_iter().chain(self.queue.oldest().map(|queued| queued.due)).min().map(self.extension())
    }

    /// Maps an add's original deadline to its current one.
    fn extension(&self) -> impl Fn(Instant) -> Instant + use<D> {
        let extended_to = self.extended_to;
        let most = self.limits.deadline * (DEADLINES_MAX - 1);
        move |due| extended_to.map_or(due, |extended| extended.clamp(due, due + most))
    }

    /// The bytes that are queued and in flight.
    pub(crate) fn used(&self) -> usize {
        self.queued_bytes + self.flight_bytes
    }

    /// Whether more than [`BACKLOG_BYTES`] wait for the bookie. An empty stream never says so, because it would not notice
    /// the end.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.used() > 0 && self.used() + self.elsewhere > BACKLOG_BYTES
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.limits.deadline
    }

    /// Fails the adds whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Instant, completions: &mut Vec<Answer<D>>) {
        if !self.stall_excused && self.due().is_some_and(|due| due + STALL < now) {
            // The responses may be waiting in the socket.
            self.extended_to = Some(now + self.limits.deadline / 3);
            self.stall_excused = true;
        }
        self.extend_for_large_add(now);
        let extended = self.extension();
        let late = || Err(AddError::Unknown("timed out"));
        for in_flight in self.flight.iter_mut().take_while(|it| it.done.is_none() || extended(it.due) <= now)
        {
            completions.extend(in_flight.done.take().map(|done| (done, late())));
        }
        while self.queue.oldest().is_some_and(|queued| extended(queued.due) <= now)
            && let Some(queued) = self.queue.pop_oldest()
        {
            self.queued_bytes -= queued.bytes;
            completions.push((queued.done, late()));
        }
    }

    /// Extends by at most one deadline at a time, because the stream cannot move its timer forward.
    fn extend_for_large_add(&mut self, now: Instant) {
        let Some(oldest) = self.flight.front() else { return };
        let transfer = TIME_PER_MIB * (oldest.bytes >> 20) as u32;
        if !transfer.is_zero() {
            let until = now.min(oldest.sent + transfer) + self.limits.deadline;
            self.extended_to = self.extended_to.max(Some(until));
        }
    }

    /// Fails all queued and in-flight adds because the stream ended or could not be opened.
    pub(crate) fn broken(&mut self, why: &'static str, completions: &mut Vec<Answer<D>>) {
        let in_flight = self.flight.drain(..).filter_map(|in_flight| in_flight.done);
        let queued = std::iter::from_fn(|| self.queue.pop_oldest()).map(|queued| queued.done);
        completions.extend(in_flight.chain(queued).map(|done| (done, Err(AddError::Unknown(why)))));
        self.queued_bytes = 0;
        self.flight_bytes = 0;
        self.first = 0;
        self.credit = 0;
        self.extended_to = None;
        self.stall_excused = false;
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests;
