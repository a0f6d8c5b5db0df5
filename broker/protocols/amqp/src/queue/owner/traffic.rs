//! The totals and rates of a queue's messages.

use crate::queue::types::{Flow, Stats};
use geminga_common::clock::Mono;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The shortest time over which a rate is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(4);

pub(super) struct Traffic {
    pub(super) published: u64,
    /// Consumers count on other tasks.
    pub(super) delivered: Arc<AtomicU64>,
    pub(super) acked: u64,
    sample: [Flow; 3],
    sampled_at: Mono,
}

impl Traffic {
    pub(super) fn new(now: Mono) -> Self {
        Self {
            published: 0,
            delivered: Arc::default(),
            acked: 0,
            sample: Default::default(),
            sampled_at: now,
        }
    }

    /// Adds the totals and rates to a queue's counts. Call it regularly while the queue is in use.
    pub(super) fn complete(&mut self, counts: Stats, now: Mono) -> Stats {
        let totals = [self.published, self.delivered.load(Relaxed), self.acked];
        let elapsed = now.saturating_sub(self.sampled_at);
        if elapsed >= SAMPLE_INTERVAL {
            self.sampled_at = now;
            for (flow, total) in self.sample.iter_mut().zip(totals) {
                *flow = Flow { total, rate: total.saturating_sub(flow.total) as f64 / elapsed.as_secs_f64() };
            }
        }
        let [published, delivered, acked] =
            std::array::from_fn(|nth| Flow { total: totals[nth], ..self.sample[nth] });
        Stats { published, delivered, acked, ..counts }
    }
}
