//! The progress of a backup, a restore or a check.

use crate::progress::Progress;
use crate::units::size;
use std::cell::{Cell, RefCell};

pub(super) struct Tally {
    verb: &'static str,
    total: u64,
    done: Cell<u64>,
    progress: RefCell<Progress>,
}

impl Tally {
    pub(super) fn new(verb: &'static str, total: u64) -> Self {
        Self { verb, total, done: Cell::new(0), progress: Progress::counting().into() }
    }

    /// Counts the work on one stream of this size.
    pub(super) fn share(&self, bytes: u64) -> Share<'_> {
        Share { tally: self, left: Cell::new(bytes) }
    }
}

/// The part of one stream.
pub(super) struct Share<'a> {
    tally: &'a Tally,
    left: Cell<u64>,
}

impl Share<'_> {
    pub(super) fn add(&self, bytes: u64) {
        let bytes = bytes.min(self.left.get());
        let Tally { verb, total, done, progress } = self.tally;
        self.left.set(self.left.get() - bytes);
        done.set(done.get() + bytes);
        let line = format!("{verb} {} of {}", size(done.get()), size(total));
        progress.borrow_mut().update(done.get(), Some(*total), line);
    }

    /// The rest was done by an earlier run, or is left out.
    pub(super) fn finish(self) {
        self.add(u64::MAX);
    }
}
