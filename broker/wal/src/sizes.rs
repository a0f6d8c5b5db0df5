//! Shrinks log objects, flushes and segments to what the link to the store carries in a few seconds. No I/O.
//!
//! Acknowledgements then keep arriving on a slow link, and a hand-over waits only for a short flush.

use crate::config::Config;
use crate::progress::SLOW_LATENCY;
use crate::record::WINDOW;
use geminga_offload::blob::Congestion;

/// So many log objects fill the congestion window.
const LOG_OBJECTS_PER_WINDOW: u64 = 4;
const SEGMENTS_PER_WINDOW: u64 = 2;
/// On a full link, a flush starts when its upload would take this many seconds, and fill the window.
const FLUSH_SECONDS: u64 = 5;
/// The log objects in flight while flushes are behind on a full link.
const YIELDING_WINDOW: usize = 2;

/// The current values of the sizes in [`Config`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) log_bytes: usize,
    pub(crate) flush_bytes: usize,
    pub(crate) segment_bytes: usize,
    /// The segments that must be in flight to fill the link. Only a high latency needs many.
    pub(crate) parallel_segments: usize,
}

impl Sizes {
    pub(crate) fn new(config: &Config, congestion: &Congestion) -> Self {
        let at_most = |size: usize, limit: Option<u64>| limit.map_or(size, |limit| size.min(limit as usize));
        let window = congestion.window_bytes;
        let full_window = window.filter(|_| congestion.full_at_rate.is_some());
        let flush_limit = congestion.full_at_rate.map(|rate| rate * FLUSH_SECONDS).max(full_window);
        let segment_bytes =
            at_most(config.segment_bytes, full_window.map(|bytes| bytes / SEGMENTS_PER_WINDOW));
        let distant_window = window.filter(|_| congestion.latency >= SLOW_LATENCY);
        Self {
            log_bytes: at_most(config.log_bytes, window.map(|bytes| bytes / LOG_OBJECTS_PER_WINDOW)),
            flush_bytes: at_most(config.flush_bytes, flush_limit),
            segment_bytes,
            parallel_segments: distant_window.map_or(0, |bytes| bytes as usize / segment_bytes).min(WINDOW),
        }
    }

    /// The most log objects in flight. They leave most of a full link to a flush that is behind, because they would
    /// otherwise fill the writer's memory, and then stop for a long flush.
    pub(crate) fn log_window(self, unflushed_bytes: usize) -> usize {
        if unflushed_bytes >= 2 * self.flush_bytes { YIELDING_WINDOW } else { WINDOW }
    }
}
