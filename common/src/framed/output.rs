//! The unwritten frames of a connection. Frames that are ready together share one write, and large bodies are not copied.

use bytes::{Buf as _, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// Smaller bodies are cheaper to copy than to write separately.
const SLICE_MIN: usize = 4096;
/// Linux's limit on the slices of one write.
const SLICES_MAX: usize = 1024;

/// A queue of bytes for one socket. It has no limit of its own.
#[derive(Default)]
pub struct Output {
    slices: VecDeque<Bytes>,
    bytes_in_slices: usize,
    /// Follows the slices.
    tail: BytesMut,
    needs_flush: bool,
}

impl Output {
    /// The number of unwritten bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes_in_slices + self.tail.len()
    }

    /// Whether all bytes are written. The socket may still buffer them.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether all bytes are written and flushed.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.is_empty() && !self.needs_flush
    }

    /// The end of the queue, to which an encoder appends.
    pub fn tail(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Queues a body, and copies it only if it is small.
    pub fn push(&mut self, body: &Bytes) {
        self.push_part(body, body);
    }

    /// Like [`Self::push`], for a `part` that lies within `whole`.
    pub fn push_part(&mut self, whole: &Bytes, part: &[u8]) {
        if part.len() < SLICE_MIN {
            crate::copies::note(part.len());
            self.tail.extend_from_slice(part);
        } else {
            self.push_slice(whole.slice_ref(part));
        }
    }

    /// Queues bytes without a copy.
    pub fn push_slice(&mut self, slice: Bytes) {
        self.freeze_tail();
        if !slice.is_empty() {
            self.bytes_in_slices += slice.len();
            self.slices.push_back(slice);
        }
    }

    /// Moves the bytes of `other` to the end of this queue, without a copy.
    pub fn append(&mut self, other: &mut Self) {
        self.freeze_tail();
        other.freeze_tail();
        self.bytes_in_slices += std::mem::take(&mut other.bytes_in_slices);
        self.slices.append(&mut other.slices);
    }

    /// Removes all bytes, for example to compress them.
    pub fn take(&mut self) -> Bytes {
        if self.slices.is_empty() {
            return self.tail.split().freeze();
        }
        self.freeze_tail();
        self.bytes_in_slices = 0;
        Vec::from(std::mem::take(&mut self.slices)).concat().into()
    }

    /// Frees the buffers if everything is written and flushed.
    pub fn shrink(&mut self) {
        if self.is_flushed() {
            *self = Self::default();
        }
    }

    fn freeze_tail(&mut self) {
        if !self.tail.is_empty() {
            self.bytes_in_slices += self.tail.len();
            self.slices.push_back(self.tail.split().freeze());
        }
    }

    /// Writes once, and returns the number of bytes. If the queue is empty, it flushes the socket instead.
    pub fn poll_write(
        &mut self,
        task: &mut Context<'_>,
        socket: &mut (dyn AsyncWrite + Unpin),
        bytes_max: usize,
    ) -> Poll<io::Result<usize>> {
        let socket = Pin::new(socket);
        if self.is_empty() {
            ready!(socket.poll_flush(task))?;
            self.needs_flush = false;
            return Poll::Ready(Ok(0));
        }
        let first = self.slices.front().map_or(&self.tail[..], |slice| slice);
        let wanted = self.len().min(bytes_max);
        let written = ready!(match first.get(..wanted) {
            Some(bytes) => socket.poll_write(task, bytes),
            None => socket.poll_write_vectored(task, &self.first_slices(wanted)),
        })?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.advance(written);
        self.needs_flush = true;
        Poll::Ready(Ok(written))
    }

    fn first_slices(&self, mut bytes: usize) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(SLICES_MAX.min(self.slices.len() + 1));
        for part in self.slices.iter().map(|slice| &slice[..]).chain([&self.tail[..]]).take(SLICES_MAX) {
            let length = part.len().min(bytes);
            slices.push(IoSlice::new(&part[..length]));
            bytes -= length;
            if bytes == 0 {
                break;
            }
        }
        slices
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes_in_slices = self.bytes_in_slices.saturating_sub(written);
        while let Some(first) = self.slices.front_mut() {
            if written < first.len() {
                return first.advance(written);
            }
            written -= first.len();
            self.slices.pop_front();
        }
        self.tail.advance(written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use std::task::Waker;

    #[test]
    fn bytes_leave_in_order_however_they_are_queued_and_written() {
        let task = &mut Context::from_waker(Waker::noop());
        for seed in 0..20 {
            let mut rng = Rng::seeded(seed);
            let mut output = Output::default();
            let mut expected = Vec::new();
            let mut socket = Vec::new();
            for nth in 0..100 {
                let body = Bytes::from(vec![nth; [0, 10, SLICE_MIN][rng.below(3) as usize]]);
                expected.extend_from_slice(&body);
                match rng.below(3) {
                    0 => output.push(&body),
                    1 => output.push_slice(body),
                    _ => {
                        let mut other = Output::default();
                        other.push(&body);
                        output.append(&mut other);
                        assert!(other.is_empty());
                    }
                }
                if rng.below(20) == 0 {
                    socket.extend_from_slice(&output.take());
                }
                let limit = 1 + rng.below(2500) as usize;
                let written = output.poll_write(task, &mut socket, limit);
                assert!(matches!(written, Poll::Ready(Ok(bytes)) if bytes <= limit));
                assert_eq!(socket.len() + output.len(), expected.len());
            }
            while !output.is_flushed() {
                assert!(output.poll_write(task, &mut socket, usize::MAX).is_ready());
            }
            assert!(socket == expected, "seed {seed}");
        }
    }
}
