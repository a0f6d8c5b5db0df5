//! Journal threads. Each thread repeatedly admits (checks and accepts) queued requests, writes their records
//! to the journal as one batch, and delivers the responses.

use super::{Core, Inbox};
use crate::format::journal::Record;
use crate::shard::{Admitted, Answer, Done, Op, Shard, Status, answer};
use geminga_bookie_client::lanes::{Lane, Ticket};
use geminga_bookie_client::rpc::AddError;
use geminga_common::clock::Mono;
use geminga_common::disk::{AlignedBuf, IoBuffer};
use geminga_common::error::Code;
use parking_lot::{Condvar, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

/// Delay between the last response and the idle marker: an extra journal write which records that all earlier
/// writes are durable.
const MARKER_DELAY: Duration = Duration::from_millis(10);

impl Core {
    pub(super) fn push(&self, op: Op) {
        let bytes = op.bytes();
        let mut inbox = self.inbox.lock();
        let refusal = if inbox.stop {
            Some("shut down")
        } else if inbox.bytes() + bytes > self.store.config.inbox_bytes && matches!(op, Op::Add { .. }) {
            Some("too many adds are queued")
        } else {
            None
        };
        if let Some(why) = refusal {
            drop(inbox);
            return self.refuse(op, why);
        }
        let now = self.store.clock.mono();
        inbox.push(op, &self.store.config, now);
        self.wake_if_ready(&mut inbox, now);
    }

    fn wake_if_ready(&self, inbox: &mut Inbox, now: Mono) {
        if !inbox.sleeping.is_empty() && !inbox.waking && inbox.ready(&self.store.config, now).is_some() {
            inbox.waking = inbox.wake_one();
        }
    }

    /// Rejects a request. Its callback runs on another thread, because the caller may hold locks that the
    /// callback takes.
    fn refuse(&self, op: Op, why: &'static str) {
        self.respond_async(op.refuse(AddError::Unknown(why)));
    }

    pub(super) fn respond_async(&self, told: Answer) {
        let mut jobs = self.jobs.lock();
        jobs.waiting.push_back(Box::new(move |core| core.deliver(vec![told])));
        self.readers.notify_one();
        if jobs.stop {
            let late = std::mem::take(&mut jobs.waiting);
            drop(jobs);
            late.into_iter().for_each(|job| job(self));
        }
    }

    pub(super) fn journal_loop(&self) {
        let mut buf = AlignedBuf::zeroed(IoBuffer::SMALL);
        let mut tickets = Vec::new();
        let wakeup = Arc::new(Condvar::new());
        let mut inbox = self.inbox.lock();
        loop {
            // Without a lane, this thread writes the idle marker or records that were left over.
            let lane = loop {
                if inbox.stop {
                    drop(inbox);
                    let answers = self.store.shard.lock().abandon();
                    return self.deliver(answers);
                }
                let now = self.store.clock.mono();
                if let Some(lane) = inbox.ready(&self.store.config, now) {
                    break Some(lane);
                }
                if inbox.claimed() == 0 && inbox.marker_at.is_some_and(|at| at <= now) {
                    break None;
                }
                self.sleep(&mut inbox, &wakeup, now);
            };
            inbox.claim(lane.unwrap_or(Lane::Small));
            MutexGuard::unlocked(&mut inbox, || self.turn(lane, &mut buf, &mut tickets));
            inbox.release(lane.unwrap_or(Lane::Small), &mut tickets);
        }
    }

    fn sleep(&self, inbox: &mut MutexGuard<'_, Inbox>, wakeup: &Arc<Condvar>, now: Mono) {
        let due = inbox.next_due(&self.store.config);
        let marker = inbox.marker_at.filter(|_| inbox.claimed() == 0 && !inbox.marker_watched);
        let until = due.or(marker).map(|at| at.saturating_sub(now));
        inbox.sleeping.push(wakeup.clone());
        match until {
            Some(wait) => {
                let watching = due.is_none();
                inbox.marker_watched |= watching;
                wakeup.wait_for(inbox, wait.max(Duration::from_micros(20)));
                inbox.marker_watched &= !watching;
            }
            None => wakeup.wait(inbox),
        }
        inbox.sleeping.retain(|other| !Arc::ptr_eq(other, wakeup));
        inbox.waking = false;
    }

    /// Takes queued requests, writes them to the journal in one write, and acknowledges them.
    fn turn(&self, lane: Option<Lane>, buf: &mut AlignedBuf, tickets: &mut Vec<Ticket>) {
        let mut early = Vec::new();
        let batch = {
            let mut shard = self.store.shard.lock();
            match lane {
                Some(lane) => self.admit(&mut shard, lane, &mut early, tickets),
                None => shard.mark_idle(),
            }
            shard.next_batch()
        };
        self.deliver(early);
        if let Some(batch) = batch {
            let before = self.store.clock.mono();
            let is_marker = matches!(batch.records[..], [Record::Idle]);
            let span = geminga_common::span!(
                if !is_marker && self.node.histograms.journal_spans.admit(before);
                "journal.write", bookie = %self.store.config.id, bytes = batch.records_len as i64
            );
            let result = self.store.write(&batch, buf);
            drop(span);
            let took = self.store.clock.mono().saturating_sub(before);
            let bytes = batch.records_len as u64;
            self.latency.sample(took, bytes);
            // Leave idle markers (writes that only confirm earlier ones as durable) out of the metrics.
            // Nobody waits for them, and under light load they are half of all writes.
            if !is_marker {
                self.node.histograms.journal_write.observe(took);
                self.node.histograms.journal_batch.observe(bytes);
                self.node.histograms.traffic.journal_synced(result.is_ok(), took);
            }
            if let Err(error) = &result {
                tracing::error!(code = %Code::DISK_FAILED, %error, "journal write failed: the store stops");
            }
            let answers = self.store.shard.lock().written(batch.head.seq, result.is_ok());
            self.deliver(answers);
        }
        self.after_turn();
    }

    /// Passes queued requests to the shard, up to the size of one journal write.
    fn admit(&self, shard: &mut Shard, lane: Lane, early: &mut Vec<Answer>, tickets: &mut Vec<Ticket>) {
        let now = self.store.clock.mono();
        let mut ops = {
            let mut inbox = self.inbox.lock();
            let ops = inbox.take(lane, &self.store.config, now);
            self.wake_if_ready(&mut inbox, now);
            ops.into_iter()
        };
        while let Some((op, ticket)) = ops.next() {
            let sample = op.sample();
            match shard.admit(op, now) {
                Admitted::Queued => {
                    sample.into_iter().for_each(|add| self.node.histograms.traffic.add_admitted(add, now));
                }
                Admitted::Answered(done) => early.push(done),
                Admitted::Lookup(op) => self.lookup(op),
                Admitted::Blocked(op) => {
                    self.inbox.lock().block(lane, std::iter::once((op, ticket)).chain(ops));
                    self.signal(shard.cache_is_tight(), true);
                    return;
                }
            }
            tickets.extend((lane == Lane::Bulk).then_some(ticket));
        }
    }

    fn lookup(&self, op: Op) {
        let mut jobs = self.jobs.lock();
        jobs.waiting.push_back(Box::new(move |core| {
            let op = core.store.resolve(op);
            core.push(op);
        }));
        self.readers.notify_one();
    }

    pub(super) fn deliver(&self, answers: Vec<Answer>) {
        let mut now = None;
        for (done, result) in answers {
            if let Done::Add(callback) = &done
                && let Some(add) = callback.sample
            {
                let now = *now.get_or_insert_with(|| self.store.clock.mono());
                self.node.histograms.traffic.add_answered(add, result.is_ok(), now);
            }
            answer((done, result));
        }
    }

    fn after_turn(&self) {
        let shard = self.store.shard.lock();
        let now = self.store.clock.mono();
        let owes = shard.owes_marker();
        let more = shard.has_pending();
        let flush = shard.flush_due();
        let prepare = shard.needs_file() || shard.needs_bulk_file();
        let failed = shard.status == Status::Failed;
        {
            // Keep the shard lock while locking the request queue (`inbox`). Otherwise the shard state read
            // above could change, and no journal thread would be woken for the unwritten records.
            let mut inbox = self.inbox.lock();
            inbox.marker_at = owes.then(|| now + MARKER_DELAY);
            if more {
                // Write the remaining records at once if a journal file has space. Otherwise they wait for
                // the next file.
                inbox.marker_at = shard.can_write().then_some(now);
            }
        }
        drop(shard);
        if failed {
            self.node.fail();
        }
        if flush.is_some() || prepare {
            self.signal_due(flush, now, prepare);
        }
    }
}
