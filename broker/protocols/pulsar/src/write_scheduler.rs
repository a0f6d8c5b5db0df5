//! Shares the space in one connection's outbox between its consumers. This is a pure state machine.
//!
//! Thousands of consumers may use one connection, each with a whole read to queue. Those that find the outbox full
//! wait here. As it drains, each in turn gets a reservation for the bytes that it is likely to queue, which keeps the
//! outbox bounded. Consumers that must read from storage first wait in a second queue with reservations of its own, so
//! that they delay no consumer whose entries are in memory.

use std::collections::VecDeque;

/// Consumers may add messages while a connection's outgoing queue holds fewer than this many bytes.
pub(crate) const WRITABLE_BYTES: usize = 1024 * 1024;
/// From this many queued bytes on, a consumer must wait even if there was space when its storage read began.
pub(crate) const FULL_BYTES: usize = 6 * 1024 * 1024;
/// The smallest reservation of outbox space, in bytes. It bounds the number of concurrent reservations.
const RESERVATION_MIN: usize = 4 << 10;

/// Space in a connection's outgoing queue that is reserved for one consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reservation {
    pub(crate) bytes: usize,
    /// Whether the consumer may hold this reservation while it reads entries from storage.
    pub(crate) for_read: bool,
}

struct Queue<T> {
    waiting: VecDeque<(usize, T)>,
    /// Total bytes that are reserved for the consumers woken from this queue and not released yet.
    reserved: usize,
}

/// Decides which waiting consumer gets outbox space next. `T` is the callback that wakes a consumer.
pub(crate) struct WriteScheduler<T> {
    /// The waiting consumers: index 0 for those ready to send, index 1 for those that must read storage
    /// first.
    queues: [Queue<T>; 2],
    is_waking: bool,
}

impl<T> Default for WriteScheduler<T> {
    fn default() -> Self {
        Self { queues: [(); 2].map(|()| Queue { waiting: VecDeque::new(), reserved: 0 }), is_waking: false }
    }
}

impl<T> WriteScheduler<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.iter().all(|queue| queue.waiting.is_empty())
    }

    /// Whether a consumer is waiting for space in the outgoing queue, not counting those that must read from
    /// storage first. New consumers must then wait behind it.
    pub(crate) fn has_writers(&self) -> bool {
        !self.queues[0].waiting.is_empty()
    }

    pub(crate) fn enqueue(&mut self, wanted: Reservation, wake: T) {
        self.queues[usize::from(wanted.for_read)]
            .waiting
            .push_back((wanted.bytes.max(RESERVATION_MIN), wake));
    }

    pub(crate) fn release(&mut self, reservation: Reservation) {
        self.queues[usize::from(reservation.for_read)].reserved -= reservation.bytes;
    }

    /// Returns `true` if the caller must now call [`Self::next`] until that returns `None`. Otherwise no consumer
    /// waits, or another caller is already doing so and will see the new state.
    pub(crate) fn begin_waking(&mut self) -> bool {
        !self.is_empty() && !std::mem::replace(&mut self.is_waking, true)
    }

    /// The next consumer to wake, given the number of queued bytes. After the connection has closed, all are woken.
    pub(crate) fn next(&mut self, queued: usize, closed: bool) -> Option<(Reservation, T)> {
        // Consumers that need a storage read go first, because they have already waited in the other queue.
        let next = [true, false].into_iter().find_map(|for_read| {
            let queue = &mut self.queues[usize::from(for_read)];
            let is_full = queued >= WRITABLE_BYTES || queued + queue.reserved >= FULL_BYTES;
            let (bytes, wake) = if is_full && !closed { None } else { queue.waiting.pop_front() }?;
            queue.reserved += bytes;
            Some((Reservation { bytes, for_read }, wake))
        });
        self.is_waking = next.is_some();
        next
    }
}
