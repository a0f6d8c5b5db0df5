//! Background threads of a shard: the flusher, the journal file preparer and the maintenance thread.

use super::Core;
use super::deletion_pacer;
use super::low_priority::Completion;
use crate::DiskSpace;
use crate::segments::{BlockCache, SegmentSet};
use crate::shard::Status;
use crate::store::{Flushed, STEP, Store};
use geminga_bookie_client::rpc::{ReadAnswer, ReadClass, UnknownReason};
use geminga_common::clock::Mono;
use geminga_common::disk::exhausted;
use geminga_common::error::Code;
use parking_lot::MutexGuard;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval for retrying a flush on a full disk, and for rechecking a nearly full disk.
const FULL_RETRY: Duration = Duration::from_secs(5);
/// Interval between the steps that free deleted data by punching holes in segment files. Each step punches up
/// to a tenth of the `punch_rate` setting (holes per second).
const PUNCH_PAUSE: Duration = Duration::from_millis(100);

/// The shortest time between two scrub steps.
const SCRUB_PAUSE: Duration = Duration::from_millis(25);

/// Flags that ask a shard's background threads to flush, prepare a journal file, run maintenance or stop.
#[derive(Default)]
pub(super) struct Background {
    pub(super) flush_armed: bool,
    /// A journal thread saw that a flush is due. The flusher checks again before it starts one, because the
    /// signal may refer to a flush that was already running.
    pub(super) flush_due: bool,
    /// Asks the flusher thread to flush the write cache now, regardless of its size and age.
    pub(super) flush: bool,
    pub(super) prepare: bool,
    pub(super) maintain: bool,
    pub(super) stop: bool,
}

/// Deadlines of the maintenance thread's periodic work.
#[derive(Default)]
struct Due {
    punch: Option<Mono>,
    shrink: Option<Mono>,
    scrub: Option<Mono>,
    look: Option<Mono>,
}

impl Due {
    fn first(&self) -> Option<Mono> {
        [self.punch, self.shrink, self.scrub, self.look].into_iter().flatten().min()
    }
}

fn take_due(at: &mut Option<Mono>, now: Mono) -> bool {
    at.take_if(|at| *at <= now).is_some()
}

impl Core {
    /// Tells the flusher thread the deadline of the next write cache flush, unless its timer is already set.
    /// With `prepare`, also wakes the thread that prepares journal files.
    pub(super) fn signal_due(&self, flush: Option<Mono>, now: Mono, prepare: bool) {
        let mut background = self.background.lock();
        if prepare && !background.prepare {
            background.prepare = true;
            self.preparer.notify_one();
        }
        let due = flush.is_some_and(|at| at <= now);
        if due && !background.flush_due {
            background.flush_due = true;
            self.flusher.notify_one();
        } else if flush.is_some() && !background.flush_armed {
            background.flush_armed = true;
            self.flusher.notify_one();
        }
    }

    pub(super) fn signal(&self, flush: bool, prepare: bool) {
        let mut background = self.background.lock();
        background.flush |= flush;
        background.prepare |= prepare;
        self.flusher.notify_one();
        self.preparer.notify_one();
    }

    fn unblock(&self) {
        // Hold the shard lock and the request queue (`inbox`) lock together. Otherwise the shard could change
        // in between, and no journal thread would be woken for its unwritten records.
        let shard = self.store.shard.lock();
        let mut inbox = self.inbox.lock();
        inbox.blocked = false;
        if shard.can_write() {
            inbox.marker_at = Some(self.store.clock.mono());
        }
        if inbox.queued() > 0 || inbox.marker_at.is_some() {
            inbox.wake_one();
        }
    }

    /// If a read hit corruption, wakes the maintenance thread to verify it without waiting for the scrubber.
    pub(super) fn verify_suspects_soon(&self, answer: &ReadAnswer, segments: &SegmentSet) {
        let is_new =
            || Store::has_suspects(segments) || self.store.damage() != self.node.damage_of(self.number);
        if matches!(answer, ReadAnswer::Unknown(UnknownReason::Damaged)) && is_new() {
            self.background.lock().maintain = true;
            self.maintainer.notify_one();
        }
    }

    pub(super) fn flush_loop(&self) {
        let mut background = self.background.lock();
        let mut retry_at = None;
        let mut reminded = false;
        while !background.stop {
            background.flush_armed = false;
            reminded |= std::mem::take(&mut background.flush_due);
            let (due, full) = MutexGuard::unlocked(&mut background, || {
                let shard = self.store.shard.lock();
                (shard.flush_due().filter(|_| shard.intact()), shard.waits_for_space())
            });
            // Check the flags again: a signal sent while the lock was released did not wake this thread.
            if background.stop || background.flush_armed || background.flush_due {
                continue;
            }
            let now = self.store.clock.mono();
            background.flush |= std::mem::take(&mut reminded) && due.is_some_and(|at| at <= now);
            // On a full disk, retry the flush every `FULL_RETRY`, regardless of the normal flush deadline.
            let retry = full.then(|| *retry_at.get_or_insert(now + FULL_RETRY));
            let due = retry.or(due);
            background.flush_armed = due.is_some();
            if background.flush || due.is_some_and(|at| at <= now) {
                background.flush = false;
                background.prepare |= full;
                self.preparer.notify_one();
                MutexGuard::unlocked(&mut background, || {
                    let (flushed, answers) = self.flush_paced();
                    self.deliver(answers);
                    if flushed == Flushed::Failed {
                        self.node.fail();
                    }
                    self.unblock();
                });
                background.maintain = true;
                self.maintainer.notify_one();
                retry_at = None;
                continue;
            }
            match due {
                Some(at) => drop(self.flusher.wait_for(&mut background, at.saturating_sub(now))),
                None => self.flusher.wait(&mut background),
            }
        }
    }

    pub(super) fn prepare_loop(&self) {
        let mut background = self.background.lock();
        while !background.stop {
            if !background.prepare {
                self.preparer.wait(&mut background);
                continue;
            }
            background.prepare = false;
            MutexGuard::unlocked(&mut background, || {
                let (made, answers) = self.prepare_paced();
                self.deliver(answers);
                if made {
                    self.unblock();
                }
                self.deliver(self.store.prepare_bulk_file());
                let status = self.store.shard.lock().status;
                if status == Status::Failed {
                    self.node.fail();
                }
                // Without a new journal file, retry blocked adds only if the shard has stopped serving.
                // Otherwise they would be retried in a busy loop until a flush frees the write cache.
                if status != Status::Serving {
                    self.unblock();
                }
            });
            // Wake the flusher, because it runs the timer for retries on a full disk.
            background.flush_armed = true;
            self.flusher.notify_one();
        }
    }

    pub(super) fn maintenance_loop(&self) {
        let mut due = Due::default();
        let mut background = self.background.lock();
        background.maintain = true;
        while !background.stop {
            let now = self.store.clock.mono();
            if background.maintain || due.first().is_some_and(|at| at <= now) {
                let asked = std::mem::take(&mut background.maintain);
                MutexGuard::unlocked(&mut background, || self.maintenance_round(asked, &mut due));
                continue;
            }
            match due.first() {
                Some(at) => drop(self.maintainer.wait_for(&mut background, at.saturating_sub(now))),
                None => self.maintainer.wait(&mut background),
            }
        }
    }

    fn maintenance_round(&self, asked: bool, due: &mut Due) {
        if !self.store.may_maintain() {
            *due = Due::default();
            return;
        }
        let before = self.store.freed();
        match self.maintain(asked, due) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull || exhausted(&error) => {
                tracing::warn!(
                    %error,
                    "background maintenance postponed: out of disk space or other resources"
                );
            }
            Err(error) => {
                tracing::error!(
                    code = %Code::DISK_FAILED,
                    %error,
                    "background maintenance failed: the store stops"
                );
                let answers = self.store.shard.lock().fail();
                self.deliver(answers);
                return self.node.fail();
            }
            Ok(()) => {}
        }
        self.node.damage(self.number, self.store.damage());
        let now = self.store.clock.mono();
        let changed = self.store.check_disk_space();
        let (room, full) = {
            let shard = self.store.shard.lock();
            (shard.room, shard.waits_for_space())
        };
        due.look = (room > DiskSpace::Open || full).then_some(now + FULL_RETRY);
        if changed {
            self.node.room(self.number, room);
            // A nearly full disk makes more segments worth rewriting.
            self.background.lock().maintain = true;
        }
        if full && (changed || self.store.freed() > before) {
            // Disk space may have been freed, so retry the flush and the creation of a journal file now.
            self.signal(true, true);
        }
    }

    /// Stores the result of the previous scrub step, and starts the next one if it is due. Returns the delay until the
    /// next call.
    fn scrub(&self) -> io::Result<Duration> {
        if self.scrubbing.load(Ordering::Acquire) {
            return Ok(SCRUB_PAUSE);
        }
        self.store.verify_suspects()?;
        self.store.scrubbed()?;
        self.node.scrubbed.send_replace(());
        let pause = self.store.scrub_pause();
        if !pause.is_zero() {
            return Ok(pause);
        }
        self.scrubbing.store(true, Ordering::Release);
        let mut look = self.store.scrub_next(STEP);
        let pause = Duration::from_secs_f64(look.bytes as f64 / self.store.config.scrub_rate as f64);
        let job = move |_: &Core, _: &BlockCache| -> (Completion, u64) {
            look.check();
            let bytes = look.bytes;
            let told = move |core: &Core| {
                if look.suspect() {
                    core.background.lock().maintain = true;
                    core.maintainer.notify_one();
                }
                core.scrubbing.store(false, Ordering::Release);
            };
            (Box::new(told), bytes)
        };
        if let Err(job) = self.low_priority.send(ReadClass::Repair, Box::new(job)) {
            job(self, &BlockCache::new(0)).0(self);
        }
        Ok(pause.max(SCRUB_PAUSE))
    }

    fn maintain(&self, asked: bool, due: &mut Due) -> io::Result<()> {
        let now = self.store.clock.mono();
        let mut more = false;
        // Truncate deleted files first: that needs no space and frees some for the other steps.
        if take_due(&mut due.shrink, now) && self.shrink_paced()? {
            due.shrink = Some(now + deletion_pacer::INTERVAL);
        }
        if asked {
            due.shrink.get_or_insert(now);
            self.store.verify_suspects()?;
            self.store.collect()?;
            due.punch.get_or_insert(now);
            let pause = |bytes| self.merge_pause(bytes);
            more = self.store.readmit_once(&pause)?
                || self.store.merge_once(&pause)?
                || self.store.reclaim_once(&pause)?;
            if more {
                self.store.collect()?;
            }
            self.store.forget_covered()?;
            due.scrub.get_or_insert(now);
        }
        if take_due(&mut due.punch, now)
            && self.store.punch_some(self.store.config.punch_rate.div_ceil(10), &|| self.punch_pause())?
        {
            due.punch = Some(now + PUNCH_PAUSE);
        }
        if take_due(&mut due.scrub, now) {
            // This deadline stays if the step fails.
            due.scrub = Some(now + FULL_RETRY);
            due.scrub = Some(now + self.scrub()?);
        }
        self.background.lock().maintain |= more;
        Ok(())
    }
}
