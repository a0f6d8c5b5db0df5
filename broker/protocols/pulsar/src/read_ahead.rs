//! Chooses the size of the next read, so that a payload is contiguous in the buffer without being copied.
//!
//! A frame that does not end inside its chunk of the read buffer must be copied to a larger one. For large frames,
//! reads therefore end at frame boundaries, which are predicted from the size of the last frame. Small frames are read
//! a whole chunk at a time, because a system call costs more than copying half a frame.

/// The initial size of a read buffer allocation (a chunk), and the limit before CONNECT.
pub(crate) const CHUNK_MIN: usize = 8 * 1024;
/// The largest read buffer allocation (chunk) in bytes, unless a frame needs more.
const CHUNK_MAX: usize = 256 * 1024;
/// For frames of at least this size, reads end at frame boundaries, so that no frame must be copied.
const ALIGNED_MIN: usize = 4 * 1024;
/// Frames from this size on are read one at a time: a prediction over two frames would be too inexact.
const ALONE_MIN: usize = 32 * 1024;
/// Extra bytes for a predicted frame: one producer's frames differ slightly in size because of varints.
const SLACK: usize = 64;

/// Chooses the size of one connection's next socket read, from its recent reads and frames.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    chunk: usize,
    chunk_max: usize,
    /// Size of the last frame, in bytes.
    frame: usize,
    /// The most bytes that the last socket read was allowed to return.
    limit: usize,
}

/// How much buffer space to reserve for the next socket read, and how many bytes to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    /// Additional bytes to reserve in the read buffer, in a new allocation if necessary.
    pub(crate) room: Option<usize>,
    /// Read this many bytes at most; at least one.
    pub(crate) limit: usize,
}

impl ReadAhead {
    pub(crate) fn new() -> Self {
        Self { chunk: CHUNK_MIN, chunk_max: CHUNK_MIN, frame: 0, limit: CHUNK_MIN }
    }

    /// Lets the read buffer grow to `CHUNK_MAX`. Call after CONNECT.
    pub(crate) fn allow_large_chunks(&mut self) {
        self.chunk_max = CHUNK_MAX;
    }

    /// Records the size of a complete frame.
    pub(crate) fn frame_taken(&mut self, frame: usize) {
        self.frame = frame;
    }

    /// Records a socket read of `read` bytes. A read that reached its limit doubles the size of later read
    /// buffer allocations.
    pub(crate) fn read(&mut self, read: usize) {
        if read == self.limit {
            self.chunk = (self.chunk * 2).min(self.chunk_max);
        }
    }

    /// Plans the next read. `have` bytes of a frame of `needed` bytes (4 while its length is unknown) are in
    /// a buffer chunk of `capacity` bytes.
    pub(crate) fn plan(&mut self, have: usize, needed: usize, capacity: usize) -> Plan {
        let known = needed > 4;
        let end = if known { needed } else { self.frame.max(needed) };
        let whole = if known { end } else { end + SLACK };
        let aligned = end >= ALIGNED_MIN;
        // Allocate a new read buffer when so little space is left that a read is not worth its system call,
        // but no earlier: the kernel must clear the memory of a new one.
        let worth = if aligned { 0 } else { self.chunk / 8 };
        let fits = whole <= capacity && worth <= capacity - have;
        let room = (!fits).then(|| whole.max(self.chunk) - have);
        let capacity = room.map_or(capacity, |room| capacity.max(have + room));
        let wanted = if aligned { self.aligned(end, capacity) } else { capacity } - have;
        self.limit = wanted.max(1);
        Plan { room, limit: self.limit }
    }

    /// Predicts the last frame boundary within `capacity`, given that the current frame ends at `end`.
    fn aligned(&self, end: usize, capacity: usize) -> usize {
        if end >= ALONE_MIN {
            return end;
        }
        let size = if self.frame >= ALIGNED_MIN { self.frame } else { end };
        end + (capacity - end) / size * size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cost of reading a stream: bytes copied, read calls, total bytes and newly allocated bytes.
    struct Cost {
        moved: usize,
        reads: usize,
        total: usize,
        fresh: usize,
    }

    /// Simulates reading frames of the given sizes from a socket that delivers at most `arrives` bytes per
    /// read.
    fn cost(frames: impl Iterator<Item = usize>, arrives: usize) -> Cost {
        let mut ahead = ReadAhead::new();
        ahead.allow_large_chunks();
        let mut have = 0;
        let mut capacity = CHUNK_MIN;
        let Cost { mut moved, mut reads, mut total, mut fresh } =
            Cost { moved: 0, reads: 0, total: 0, fresh: 0 };
        for size in frames {
            total += size;
            while have < size {
                let needed = if have >= 4 { size } else { 4 };
                let plan = ahead.plan(have, needed, capacity);
                if let Some(room) = plan.room {
                    moved += have;
                    capacity = have + room;
                    fresh += capacity;
                }
                assert!(plan.limit >= 1 && have + plan.limit <= capacity, "{plan:?} {have} {capacity}");
                let read = plan.limit.min(arrives);
                ahead.read(read);
                have += read;
                reads += 1;
            }
            have -= size;
            capacity -= size;
            ahead.frame_taken(size);
        }
        Cost { moved, reads, total, fresh }
    }

    #[test]
    fn frames_of_one_size_are_never_moved_once_their_size_is_known() {
        for size in [4_200, 16_500, 40_000, 131_200, 1 << 20, 5 << 20] {
            let Cost { moved, reads, total, .. } = cost(std::iter::repeat_n(size, 500), usize::MAX);
            assert!(moved <= CHUNK_MIN, "{size}: {moved} of {total} moved");
            assert!(reads <= 510 + 500 * size / CHUNK_MAX, "{size}: {reads} reads");
        }
    }

    #[test]
    fn varints_that_grow_cost_their_bytes_only() {
        let Cost { moved, total, .. } = cost((0..5_000).map(|n| 131_072 + 90 + n / 100), usize::MAX);
        assert!(moved * 1_000 <= total, "{moved} of {total} moved");
    }

    #[test]
    fn small_frames_are_read_by_the_chunk() {
        let Cost { moved, reads, total, .. } = cost(std::iter::repeat_n(130, 100_000), usize::MAX);
        assert!(reads <= total / CHUNK_MAX + 10, "{reads} reads");
        assert!(moved * 100 <= total, "{moved} of {total} moved");
    }

    #[test]
    fn a_chunk_serves_many_small_reads() {
        for arrives in [130, 1_300, 13_000] {
            let Cost { total, fresh, .. } = cost(std::iter::repeat_n(130, 100_000), arrives);
            assert!(fresh <= total * 5 / 4 + 2 * CHUNK_MAX, "{fresh} bytes of fresh chunks for {total}");
        }
    }

    #[test]
    fn a_stranger_gets_no_larger_chunk() {
        let mut ahead = ReadAhead::new();
        for _ in 0..10 {
            let plan = ahead.plan(0, 4, 0);
            assert_eq!(plan, Plan { room: Some(CHUNK_MIN), limit: CHUNK_MIN });
            ahead.read(plan.limit);
        }
    }

    #[test]
    fn a_slow_stream_is_read_as_it_comes() {
        let Cost { moved, total, .. } = cost(std::iter::repeat_n(20_000, 1_000), 1_460);
        assert!(moved <= total / 100, "{moved} of {total} moved");
    }
}
