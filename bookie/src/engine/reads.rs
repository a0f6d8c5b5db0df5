//! Reader threads of normal priority, for tailing reads and short jobs that others wait for. Catch-up reads
//! run in [`super::low_priority`].

use super::Core;
use crate::shard::answer;
use geminga_bookie_client::rpc::AddError;
use parking_lot::MutexGuard;
use std::collections::VecDeque;

/// Maximum number of reads that may wait for a reader thread.
const READS_WAITING: usize = 16_384;

/// Work for a reader thread.
pub(super) type Job = Box<dyn FnOnce(&Core) + Send>;

#[derive(Default)]
pub(super) struct Jobs {
    pub(super) waiting: VecDeque<Job>,
    pub(super) stop: bool,
}

impl Core {
    pub(super) async fn on_reader_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Core) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        {
            let mut jobs = self.jobs.lock();
            if jobs.stop || jobs.waiting.len() >= READS_WAITING {
                return None;
            }
            // The job ignores a failed send, because the requester may have stopped waiting for the result.
            jobs.waiting.push_back(Box::new(move |core| drop(sender.send(job(core)))));
            self.readers.notify_one();
        }
        receiver.await.ok()
    }

    pub(super) fn read_loop(&self) {
        let mut jobs = self.jobs.lock();
        loop {
            if let Some(job) = jobs.waiting.pop_front() {
                MutexGuard::unlocked(&mut jobs, || job(self));
            } else if jobs.stop {
                return;
            } else {
                self.readers.wait(&mut jobs);
            }
        }
    }

    /// Stops all threads. Queued requests fail with `Unknown`; acknowledged ones are already in the journal.
    pub(super) fn stop(&self) {
        let waiting = {
            let mut inbox = self.inbox.lock();
            inbox.stop = true;
            while inbox.wake_one() {}
            inbox.take_all()
        };
        waiting.into_iter().for_each(|op| answer(op.refuse(AddError::Unknown("shut down"))));
        self.store.end_merges();
        self.background.lock().stop = true;
        self.flusher.notify_all();
        self.preparer.notify_all();
        self.maintainer.notify_all();
        self.jobs.lock().stop = true;
        self.readers.notify_all();
        self.low_priority.stop();
    }
}
