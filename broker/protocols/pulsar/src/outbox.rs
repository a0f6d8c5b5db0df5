//! The bytes that wait to be written to one client. Any task may add frames; one writer task takes them.
//!
//! The queue has no limit of its own: consumers wait in the [`WriteScheduler`], and the connection stops reading requests
//! while too many responses are unread.

use crate::write_scheduler::{Reservation, WRITABLE_BYTES, WriteScheduler};
use bytes::{Bytes, BytesMut};
use geminga_broker_topic::{Wake, WriteGrant};
use geminga_common::framed::Output;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::{Notify, oneshot};

/// When more than this many bytes wait to be written to a client, the broker stops reading its requests.
pub(crate) const UNREAD_MAX: usize = 16 * 1024 * 1024;

#[derive(Default)]
struct Queue {
    frames: Output,
    catching_up: bool,
    /// The total number of bytes that the connection's writer task has taken from this queue.
    taken: u64,
    closed: bool,
    /// One sender per task that waits for the queue to drain. Dropping them wakes those tasks, when the
    /// writer takes the queued frames or the connection closes.
    drain_waiters: Vec<oneshot::Sender<()>>,
    scheduler: WriteScheduler<Wake>,
}

/// The queued frames that the connection's writer task takes at once to write to the socket.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) frames: Output,
    /// Whether the frames include entries of closed ledgers, which means that a consumer is behind.
    pub(crate) catching_up: bool,
}

#[derive(Default)]
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    filled: Notify,
    /// The length of `Queue::frames`, which can be read without the lock.
    queued: AtomicUsize,
    /// The total number of bytes that the socket has accepted.
    pub(crate) written: Arc<AtomicU64>,
}

/// Holds the lock on a connection's outgoing queue, for adding several frames at once.
pub(crate) struct Push<'a> {
    queue: parking_lot::MutexGuard<'a, Queue>,
    was_empty: bool,
    outbox: &'a Outbox,
}

struct Grant {
    outbox: Arc<Outbox>,
    reservation: Reservation,
}

impl WriteGrant for Grant {
    fn allows_read(&self) -> bool {
        self.reservation.for_read
    }

    /// Puts the consumer in line for outgoing queue space that it may hold while it reads from storage.
    /// Waiting consumers are next woken when `self`, its current reservation, is dropped.
    fn request_read(&self, wake: Wake) {
        self.outbox.queue.lock().scheduler.enqueue(Reservation { for_read: true, ..self.reservation }, wake);
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.outbox.queue.lock().scheduler.release(self.reservation);
        self.outbox.wake_consumers();
    }
}

impl Outbox {
    /// Locks the outgoing queue for adding frames. Drop the returned guard soon.
    pub(crate) fn push(&self) -> Push<'_> {
        let queue = self.queue.lock();
        Push { was_empty: queue.frames.is_empty(), queue, outbox: self }
    }

    /// Queues one small frame.
    pub(crate) fn frame(&self, encode: impl FnOnce(&mut BytesMut)) {
        self.push().frame(encode);
    }

    /// Whether a consumer may queue more messages. If not, it is woken once `bytes` of space are reserved for
    /// it.
    pub(crate) fn is_writable_or_wait(&self, bytes: usize, wake: &dyn Fn() -> Wake) -> bool {
        let mut queue = self.queue.lock();
        let is_full =
            !queue.closed && (queue.frames.len() >= WRITABLE_BYTES || queue.scheduler.has_writers());
        if is_full {
            queue.scheduler.enqueue(Reservation { bytes, for_read: false }, wake());
        }
        !is_full
    }

    /// Wakes the consumers for which there is space. A callback may drop its reservation at once, which calls
    /// this function again; the outer call then continues with the next consumer.
    fn wake_consumers(self: &Arc<Self>) {
        if !self.queue.lock().scheduler.begin_waking() {
            return;
        }
        loop {
            let next = {
                let mut queue = self.queue.lock();
                let bytes = queue.frames.len();
                let closed = queue.closed;
                queue.scheduler.next(bytes, closed)
            };
            let Some((reservation, wake)) = next else { return };
            wake(Box::new(Grant { outbox: self.clone(), reservation }));
        }
    }

    pub(crate) fn queued(&self) -> usize {
        self.queued.load(Ordering::Relaxed)
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// The value that [`Self::written`] will have once everything queued so far is written.
    pub(crate) fn end(&self) -> u64 {
        let queue = self.queue.lock();
        queue.taken + queue.frames.len() as u64
    }

    /// If more than `bytes` are queued, returns a future that ends when the writer takes them or the connection closes.
    pub(crate) fn wait_if_above(&self, bytes: usize) -> Option<oneshot::Receiver<()>> {
        let mut queue = self.queue.lock();
        if queue.frames.len() <= bytes || queue.closed {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        queue.drain_waiters.push(sender);
        Some(receiver)
    }

    /// Accepts no more frames. The writer ends after it has written those that are queued.
    pub(crate) fn finish(self: &Arc<Self>) {
        {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.drain_waiters.clear();
        }
        self.wake_consumers();
        self.filled.notify_one();
    }

    /// Like [`Self::finish`], but discards the queued frames.
    pub(crate) fn close(self: &Arc<Self>) {
        {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.frames = Output::default();
            self.queued.store(0, Ordering::Relaxed);
        }
        self.finish();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.lock().closed
    }

    /// Waits for frames and moves all of them into the empty `batch`. Returns `false` once the outbox is closed and empty.
    pub(crate) async fn take(self: &Arc<Self>, batch: &mut Batch) -> bool {
        let has_waiting_consumers = loop {
            {
                let mut queue = self.queue.lock();
                if !queue.frames.is_empty() {
                    batch.frames.append(&mut queue.frames);
                    batch.catching_up = std::mem::take(&mut queue.catching_up);
                    queue.taken += batch.frames.len() as u64;
                    self.queued.store(0, Ordering::Relaxed);
                    queue.drain_waiters.clear();
                    break !queue.scheduler.is_empty();
                }
                if queue.closed {
                    return false;
                }
            }
            self.filled.notified().await;
        };
        if has_waiting_consumers {
            self.wake_consumers();
        }
        true
    }
}

impl Push<'_> {
    /// Queues one small frame.
    pub(crate) fn frame(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        if !self.queue.closed {
            encode(self.queue.frames.tail());
        }
    }

    /// Notes that the queue contains entries of closed ledgers.
    pub(crate) fn mark_catching_up(&mut self) {
        self.queue.catching_up = true;
    }

    /// Queues a frame that consists of an encoded head and a stored payload.
    pub(crate) fn frame_with_body(&mut self, encode_head: impl FnOnce(&mut BytesMut), body: &Bytes) {
        if !self.queue.closed {
            encode_head(self.queue.frames.tail());
            self.queue.frames.push(body);
        }
    }
}

impl Drop for Push<'_> {
    fn drop(&mut self) {
        self.outbox.queued.store(self.queue.frames.len(), Ordering::Relaxed);
        if self.was_empty && !self.queue.frames.is_empty() {
            self.outbox.filled.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_scheduler::FULL_BYTES;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn waiting_for_space_ends_when_the_writer_takes_the_queue_or_the_connection_closes() {
        let outbox = Arc::<Outbox>::default();
        assert!(outbox.wait_if_above(0).is_none());
        outbox.frame(|out| out.extend_from_slice(&[0; 100]));
        assert!(outbox.wait_if_above(100).is_none());
        let mut waiting = outbox.wait_if_above(99).unwrap();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(outbox.take(&mut Batch::default()).await);
        assert!(waiting.now_or_never().is_some());
        outbox.frame(|out| out.extend_from_slice(&[0; 100]));
        let mut waiting = outbox.wait_if_above(99).unwrap();
        assert!((&mut waiting).now_or_never().is_none());
        outbox.finish();
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn waiting_consumers_are_woken_in_order_as_space_is_released() {
        let outbox = Arc::<Outbox>::default();
        outbox.frame(|out| out.resize(WRITABLE_BYTES, 0));
        let (sender, grants) = std::sync::mpsc::sync_channel(3);
        // These consumers release their reservations at once, as after their topic has closed. Waking them
        // recursively would overflow the stack.
        for _ in 0..100_000 {
            assert!(!outbox.is_writable_or_wait(1, &|| Box::new(drop)));
        }
        let wake = || -> Wake {
            let sender = sender.clone();
            Box::new(move |grant| drop(sender.send(grant)))
        };
        for _ in 0..3 {
            assert!(!outbox.is_writable_or_wait(FULL_BYTES, &wake));
        }
        assert!(outbox.take(&mut Batch::default()).now_or_never().unwrap());
        let first = grants.try_recv().unwrap();
        assert!(grants.try_recv().is_err(), "the space is reserved for the first");
        drop(first);
        let _second = grants.try_recv().unwrap();
        assert!(grants.try_recv().is_err(), "the space is reserved for the second");
        outbox.close();
        grants.try_recv().unwrap();
        assert!(
            outbox.is_writable_or_wait(1, &|| Box::new(drop)),
            "a closed connection makes no consumer wait"
        );
    }
}
