//! Reads size-prefixed frames.
//!
//! Each frame gets an allocation of exactly its size, because the entry cache keeps slices of it. Memory is reserved
//! in proportion to the bytes that have arrived, whatever size the frame announces.

use super::End;
use crate::client::Input;
use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_common::budget::Budget;
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio_util::sync::CancellationToken;

/// The read buffer starts small, and doubles whenever a read fills it.
const BUFFER_MIN: usize = 1 << 10;
const BUFFER_MAX: usize = 64 << 10;
/// The first allocation for an incomplete frame, and the factor by which it grows.
const FRAME_START: usize = 64 << 10;
const FRAME_GROWTH: usize = 4;
/// Each [`PROGRESS_BYTES`] of an incomplete frame must arrive within this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// A produce request that waits less than this is stored even if its client has left.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
const PROGRESS_BYTES: usize = 512 << 10;

pub(super) struct Frames {
    socket: Input,
    buffer: Vec<u8>,
    /// Where the unconsumed bytes of `buffer` start.
    start: usize,
    /// The bytes of a frame that do not count against the budget of large frames.
    uncounted: usize,
}

impl Frames {
    pub(super) fn new(socket: Input, uncounted: usize) -> Self {
        Self { socket, buffer: Vec::with_capacity(BUFFER_MIN), start: 0, uncounted }
    }

    fn buffered(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Reads until `wanted` bytes are buffered, at most [`BUFFER_MAX`]. Cancel-safe.
    async fn fill(&mut self, wanted: usize) -> Result<(), End> {
        while self.buffered().len() < wanted {
            let filled = self.buffer.len();
            let capacity = self.buffer.capacity();
            self.buffer.drain(..std::mem::take(&mut self.start));
            if filled == capacity && capacity < BUFFER_MAX {
                self.buffer.reserve_exact(2 * capacity - self.buffer.len());
            }
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(End::ClosedByPeer);
            }
        }
        Ok(())
    }

    /// Waits for the next frame, and returns its size and its first two bytes, which are a request's API key.
    pub(super) async fn peek(&mut self, max: usize) -> Result<(usize, i16), End> {
        self.fill(4).await?;
        let size = self.buffered().get_u32() as usize;
        if size > max {
            return Err(End::FrameSize { size, max });
        }
        if size < 2 {
            return Err(End::Violation("a frame has no API key"));
        }
        self.fill(6).await?;
        Ok((size, (&self.buffered()[4..]).get_i16()))
    }

    /// Reads the frame whose size [`Self::peek`] has returned.
    pub(super) async fn take(&mut self, size: usize, budget: &Budget) -> Result<Bytes, End> {
        let capacity_after = |received: usize| size.min(FRAME_START.max(FRAME_GROWTH * received));
        self.start += 4;
        let received = size.min(self.buffered().len());
        let mut frame = Vec::with_capacity(capacity_after(received));
        let mut permits = Vec::new();
        frame.extend_from_slice(&self.buffered()[..received]);
        self.start += received;
        while frame.len() < size {
            if frame.len() == frame.capacity() {
                frame.reserve_exact(capacity_after(frame.len()) - frame.len());
            }
            let step = PROGRESS_BYTES.min(size.min(frame.capacity()) - frame.len());
            if frame.len() > self.uncounted {
                // Waiting could deadlock with other incomplete frames. The client reconnects and retries.
                permits.push(budget.try_take(step as u64).ok_or(End::Memory)?);
            }
            let read = tokio::time::timeout(PROGRESS_TIMEOUT, self.read_exactly(&mut frame, step));
            read.await.map_err(|_| End::Timeout("the rest of a frame"))??;
        }
        Ok(frame.into())
    }

    async fn read_exactly(&mut self, frame: &mut Vec<u8>, bytes: usize) -> Result<(), End> {
        let mut space = frame.limit(bytes);
        while space.has_remaining_mut() {
            if self.socket.read_buf(&mut space).await? == 0 {
                return Err(End::ClosedByPeer);
            }
        }
        Ok(())
    }

    /// Runs `work` unless the client disconnects first. A disconnect behind a full buffer is not noticed. `interrupt` is
    /// cancelled when the next request begins to arrive.
    pub(super) async fn while_open<T>(
        &mut self,
        interrupt: Option<&CancellationToken>,
        work: impl Future<Output = T>,
    ) -> Result<T, End> {
        let watch = async {
            if let Some(interrupt) = interrupt {
                self.fill(1).await?;
                interrupt.cancel();
            }
            self.read_ahead().await
        };
        tokio::select! {
            biased;
            output = work => Ok(output),
            Err(end) = watch => Err(end),
        }
    }

    /// Fails if a request has waited for long and its client has disconnected. Such a client repeats the request.
    pub(super) async fn abandoned(&mut self) -> Result<Infallible, End> {
        tokio::time::sleep(ABANDONED_AFTER).await;
        self.read_ahead().await
    }

    async fn read_ahead(&mut self) -> Result<Infallible, End> {
        self.fill(BUFFER_MAX).await?;
        std::future::pending().await
    }
}
