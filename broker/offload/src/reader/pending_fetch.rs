//! Tracks the blocks that one request will deliver. Each block goes to the cache and to waiting readers as
//! soon as it arrives, so large requests add no latency. However the request ends, undelivered blocks fail
//! and are no longer marked as pending.

use super::ReaderInner;
use super::cache::{Block, SharedFetch};
use crate::format::footer::Row;
use crate::state::PartId;
use crate::verify::ObjectError;
use futures::FutureExt as _;
use geminga_common::low_priority::Stopped;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

type Promise = oneshot::Sender<Result<Block, ObjectError>>;

/// The undelivered blocks of one request.
pub(super) struct PendingFetch {
    shared: Arc<ReaderInner>,
    object: PartId,
    id: u64,
    /// Number of the next block to deliver.
    next: usize,
    promised: VecDeque<(usize, Promise)>,
}

impl PendingFetch {
    /// Marks blocks, numbered from `first`, in the cache as being fetched. Also returns the future of the
    /// first block.
    pub(super) fn new(
        shared: &Arc<ReaderInner>,
        object: PartId,
        first: usize,
        rows: &[Row],
    ) -> (Self, SharedFetch<Block>) {
        let mut cache = shared.cache.lock();
        let id = cache.name();
        let mut promised = VecDeque::with_capacity(rows.len());
        let mut flight = None;
        for (nth, row) in (first..).zip(rows) {
            let (promise, receiver) = oneshot::channel::<Result<Block, ObjectError>>();
            // The sender is dropped only at shutdown.
            let pending: SharedFetch<Block> = receiver
                .map(|receiver| receiver.unwrap_or(Err(ObjectError::Stopped(Stopped))))
                .boxed()
                .shared();
            flight.get_or_insert_with(|| pending.clone());
            cache.mark_pending((object, nth), row.length as usize, id, pending);
            promised.push_back((row.length as usize, promise));
        }
        drop(cache);
        let gone = || std::future::ready(Err(ObjectError::Stopped(Stopped))).boxed().shared();
        let pending_fetch = Self { shared: shared.clone(), object, id, next: first, promised };
        (pending_fetch, flight.unwrap_or_else(gone))
    }

    /// Passes the request's next block, or its error, to the cache and to the readers that wait for it.
    pub(super) fn deliver(&mut self, block: Result<Block, ObjectError>) {
        let Some((bytes, promise)) = self.promised.pop_front() else { return };
        let key = (self.object, self.next);
        self.next += 1;
        self.shared.cache.lock().complete(key, bytes, self.id, block.as_ref().ok().cloned());
        let _nobody_may_wait = promise.send(block);
    }

    /// Fails all remaining blocks.
    pub(super) fn fail(&mut self, error: &ObjectError) {
        while !self.promised.is_empty() {
            self.deliver(Err(error.clone()));
        }
    }
}

impl Drop for PendingFetch {
    fn drop(&mut self) {
        self.fail(&ObjectError::Stopped(Stopped));
    }
}
