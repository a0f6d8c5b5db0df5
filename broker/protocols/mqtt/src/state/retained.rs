//! Pages through the retained messages of a session's new subscriptions, one subscription at a time.

use super::rows::{Scan, index_of};
use crate::log::{RetainedPage, Stored};
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Scans {
    pub(super) queue: VecDeque<Scan>,
    /// The unsent messages of the first scan's current page.
    page: VecDeque<Arc<Stored>>,
    /// Where the next page starts; `None` at the end of the partition.
    resume: Option<String>,
}

/// The first partition from `start` on that can have messages. After a change of the routing, even an empty one can.
fn next_partition(scan: &Scan, start: u32) -> Option<u32> {
    (start..scan.below.len() as u32)
        .find(|partition| scan.generation > 0 || index_of(&scan.below, *partition) > 0)
}

impl Scans {
    pub(super) fn start(&mut self, filter: &str, below: Vec<u64>, generation: u32) {
        let scan = Scan { filter: filter.to_owned(), below, partition: 0, after: None, generation };
        if let Some(partition) = next_partition(&scan, 0) {
            self.queue.push_back(Scan { partition, ..scan });
        }
    }

    /// Starts the first scan again if it is from another routing, because names may have moved to partitions that it
    /// has passed.
    pub(crate) fn restart(&mut self, generation: u32, starts: &[u64]) {
        let Some(scan) = self.queue.front_mut().filter(|scan| scan.generation != generation) else { return };
        scan.below.iter_mut().zip(starts).for_each(|(below, start)| *below = (*below).max(*start));
        scan.generation = generation;
        scan.partition = 0;
        scan.after = None;
        self.page = VecDeque::new();
    }

    pub(super) fn cancel(&mut self, filter: &str) {
        if self.queue.front().is_some_and(|scan| scan.filter == filter) {
            self.unload();
        }
        self.queue.retain(|scan| scan.filter != filter);
    }

    pub(super) fn unload(&mut self) {
        self.queue.shrink_to_fit();
        self.page = VecDeque::new();
    }

    /// Takes the page that was read for `scan`, unless that scan has been cancelled.
    pub(crate) fn fill(&mut self, scan: &Scan, page: RetainedPage) {
        if self.queue.front() == Some(scan) {
            let below = index_of(&scan.below, scan.partition);
            let is_earlier = |stored: &Arc<Stored>| stored.index < below || stored.is_imported();
            self.page = page.messages.into_iter().filter(is_earlier).collect();
            self.resume = page.resume.map(|name| name.to_string());
            if self.page.is_empty() {
                self.advance();
            }
        }
    }

    /// The scan whose next page must be read.
    pub(crate) fn unread(&self) -> Option<Scan> {
        self.queue.front().filter(|_| self.page.is_empty()).cloned()
    }

    pub(super) fn front(&self) -> Option<&Arc<Stored>> {
        self.page.front()
    }

    /// Moves past the current message, and past the page if that was its last.
    pub(super) fn advance(&mut self) {
        let Some(scan) = self.queue.front_mut() else { return };
        scan.after = self.page.pop_front().map(|stored| stored.message.topic.to_string());
        if !self.page.is_empty() {
            return;
        }
        scan.after = self.resume.take();
        self.page = VecDeque::new();
        if scan.after.is_none() {
            match next_partition(scan, scan.partition + 1) {
                Some(partition) => scan.partition = partition,
                None => drop(self.queue.pop_front()),
            }
        }
    }
}
