//! Frames on a stream between brokers: a big-endian `u32` length, then the bytes. An empty frame is a ping.

use super::services::PeerStream;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

const LENGTH_BYTES: usize = 4;
const READ_BYTES: usize = 16 << 10;
/// The queued bytes from which [`FrameSender::ready`] waits.
const FULL_BYTES: usize = 1 << 20;
/// An end that has sent nothing for this long sends a ping.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// A peer that has sent nothing for this long counts as dead.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long queued frames are still written after the sender was closed.
const LINGER: Duration = Duration::from_secs(5);

/// Splits a stream into its directions, and starts the task that writes.
#[must_use]
pub fn frames(tasks: &TaskGroup, stream: PeerStream) -> (FrameSender, FrameReader) {
    let ((reader, writer), queue) = (tokio::io::split(stream), Arc::<Queue>::default());
    let (writing, stop) = (queue.clone(), tasks.token().child_token());
    tasks.spawn("frame writer", OnFailure::Log, async move {
        let _close = writing.closed.clone().drop_guard();
        tokio::select! {
            _ = writing.write_to(writer) => {}
            () = async { writing.closed.cancelled().await; tokio::time::sleep(LINGER).await } => {}
            () = stop.cancelled() => {}
        }
    });
    let closed = queue.closed.clone();
    (
        FrameSender { queue, _close: Arc::new(closed.clone().drop_guard()) },
        FrameReader { reader, input: BytesMut::new(), deadline: Instant::now() + SILENCE_MAX, closed },
    )
}

#[derive(Default)]
struct Queue {
    frames: Mutex<BytesMut>,
    filled: Notify,
    emptied: Notify,
    closed: CancellationToken,
}

impl Queue {
    async fn write_to(&self, mut writer: WriteHalf<PeerStream>) -> std::io::Result<()> {
        loop {
            let is_closed = self.closed.is_cancelled();
            let frames = std::mem::take(&mut *self.frames.lock());
            self.emptied.notify_waiters();
            match (frames.is_empty(), is_closed) {
                (false, _) => writer.write_all(&frames).await?,
                (true, true) => return writer.shutdown().await,
                (true, false) => {
                    let filled = self.closed.run_until_cancelled(self.filled.notified());
                    if timeout(PING_INTERVAL, filled).await.is_err() {
                        writer.write_u32(0).await?;
                    }
                }
            }
            writer.flush().await?;
        }
    }
}

/// Queues frames. The caller bounds the queue, with credits or [`Self::ready`]. Dropping the last clone closes it.
#[derive(Clone)]
pub struct FrameSender {
    queue: Arc<Queue>,
    _close: Arc<DropGuard>,
}

impl FrameSender {
    /// Queues one frame, which must not be empty. It is dropped if the stream is closed.
    pub fn send(&self, frame: &[u8]) {
        self.send_with(|out| out.put_slice(frame));
    }

    /// Like [`Self::send`], with the bytes that `encode` appends.
    pub fn send_with(&self, encode: impl FnOnce(&mut BytesMut)) {
        if self.is_closed() {
            return;
        }
        let mut out = self.queue.frames.lock();
        let start = out.len();
        out.put_u32(0);
        encode(&mut out);
        let length = (out.len() - start - LENGTH_BYTES) as u32;
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        drop(out);
        if start == 0 {
            self.queue.filled.notify_one();
        }
    }

    /// Waits until the queue has room, or the stream is closed.
    pub async fn ready(&self) {
        loop {
            let emptied = self.queue.emptied.notified();
            let has_room = self.queue.frames.lock().len() < FULL_BYTES;
            if has_room || self.queue.closed.run_until_cancelled(emptied).await.is_none() {
                return;
            }
        }
    }

    /// Ends this direction after the queued frames.
    pub fn close(&self) {
        self.queue.closed.cancel();
    }

    /// Whether it was closed, a write failed, or the reader has seen the end of the stream.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.queue.closed.is_cancelled()
    }
}

/// Reads frames.
pub struct FrameReader {
    reader: ReadHalf<PeerStream>,
    input: BytesMut,
    deadline: Instant,
    closed: CancellationToken,
}

impl FrameReader {
    /// The next frame, or `None` once the peer has closed the stream or stays silent. Cancel-safe.
    pub async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.buffered() {
                return Some(frame);
            }
            if self.input.capacity() - self.input.len() < READ_BYTES / 16 {
                self.input.reserve(READ_BYTES);
            }
            // The read is polled first, so a reader that has paused finds the pings that arrived since.
            let read = tokio::task::unconstrained(self.reader.read_buf(&mut self.input));
            let Ok(Ok(1..)) = timeout_at(self.deadline, read).await else {
                self.closed.cancel();
                return None;
            };
            self.deadline = Instant::now() + SILENCE_MAX;
            tokio::task::consume_budget().await;
        }
    }

    /// The next frame if it has already arrived, so that several can be handled together.
    pub fn buffered(&mut self) -> Option<Bytes> {
        loop {
            let length = u32::from_be_bytes(*self.input.first_chunk()?) as usize;
            if self.input.len() - LENGTH_BYTES < length {
                return None;
            }
            self.input.advance(LENGTH_BYTES);
            if length > 0 {
                return Some(self.input.split_to(length).freeze());
            }
        }
    }
}
