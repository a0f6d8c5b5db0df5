//! Reads size-prefixed frames.
//!
//! Each frame gets an allocation of exactly its size, because the entry cache keeps slices of it. Memory is reserved
//! in proportion to the bytes that have arrived, whatever size the frame announces.

use super::End;
use crate::client::Input;
use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_common::framed::{self, PartialFrame};
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const BUFFER_MAX: usize = 64 << 10;
/// The first allocation for an incomplete frame, and the factor by which it grows.
const FRAME_START: usize = 64 << 10;
const FRAME_GROWTH: usize = 4;
/// The longest pause within a frame.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A produce request that waits less than this is stored even if its client has left.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Frames {
    socket: Input,
    input: framed::Input,
    partial: PartialFrame,
}

impl Frames {
    pub(super) fn new(socket: Input, partial: PartialFrame) -> Self {
        Self { socket, input: framed::Input::default(), partial }
    }

    fn buffered(&self) -> &[u8] {
        &self.input.bytes
    }

    /// Reads until `wanted` bytes are buffered, at most [`BUFFER_MAX`]. Cancel-safe.
    async fn fill(&mut self, wanted: usize) -> Result<(), End> {
        while self.buffered().len() < wanted {
            let reserve_max = BUFFER_MAX - self.buffered().len();
            if self.input.read(&mut self.socket, reserve_max).await? == 0 {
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
    pub(super) async fn take(&mut self, size: usize) -> Result<Bytes, End> {
        let capacity_after = |received: usize| size.min(FRAME_START.max(FRAME_GROWTH * received));
        self.input.bytes.advance(4);
        let received = size.min(self.buffered().len());
        let mut frame = Vec::with_capacity(capacity_after(received));
        frame.extend_from_slice(&self.buffered()[..received]);
        self.input.bytes.advance(received);
        while frame.len() < size {
            if frame.len() == frame.capacity() {
                frame.reserve_exact(capacity_after(frame.len()) - frame.len());
            }
            let received = frame.len();
            let mut space = (&mut frame).limit(size - received);
            let read = timeout(SILENCE_MAX, self.partial.read(received, self.socket.read_buf(&mut space)));
            let read = read.await.map_err(|_| End::Timeout("the rest of a frame"))??;
            if read? == 0 {
                return Err(End::ClosedByPeer);
            }
        }
        self.partial.release();
        Ok(frame.into())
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
