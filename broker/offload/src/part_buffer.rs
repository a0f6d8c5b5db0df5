//! Splits a sequence of buffers into equal-sized upload parts without copying.

use bytes::Bytes;
use std::collections::VecDeque;

/// Buffers that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct PartBuffer {
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

impl PartBuffer {
    pub(crate) fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        self.pieces.push_back(piece);
    }

    /// Number of buffered bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Removes and returns the first `bytes` bytes, or everything if there are fewer.
    pub(crate) fn take(&mut self, bytes: usize) -> Vec<Bytes> {
        let mut left = bytes.min(self.bytes);
        let mut part = Vec::new();
        while left > 0
            && let Some(front) = self.pieces.front_mut()
        {
            let piece = front.split_to(left.min(front.len()));
            if front.is_empty() {
                self.pieces.pop_front();
            }
            left -= piece.len();
            self.bytes -= piece.len();
            part.push(piece);
        }
        part
    }

    /// Removes and returns all buffered bytes.
    pub(crate) fn rest(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        std::mem::take(&mut self.pieces).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_one_size_and_keep_the_order() {
        let mut parts = PartBuffer::default();
        for piece in ["abc", "d", "efghij"] {
            parts.push(Bytes::from(piece));
        }
        let joined = |part: Vec<Bytes>| part.concat();
        assert_eq!(joined(parts.take(2)), b"ab");
        assert_eq!(joined(parts.take(4)), b"cdef");
        assert_eq!(parts.len(), 4);
        assert_eq!(joined(parts.rest()), b"ghij");
        assert_eq!((parts.len(), parts.take(5).len()), (0, 0));
    }
}
