//! One end of a channel: a reader of frames, and a queue that a writer task drains.

use super::frames::Frame;
use bytes::{Bytes, BytesMut};
use geminga_broker_core::Core;
use geminga_broker_core::topic::{Wake, WriteGrant};
use geminga_common::connections::ConnectionPermit;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::io::{ErrorKind, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The queued bytes from which a consumer gets no more entries.
const FULL_BYTES: usize = 1 << 20;
/// The most bytes that are read only to find the end of a channel. A producer has fewer unanswered.
const READ_AHEAD_MAX: usize = 16 << 20;
const READ_BYTES: usize = 8 << 10;
/// An end that has sent nothing for this long sends a ping. Its peer gives up after three such intervals.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// How long queued frames are still written after the queue was closed.
pub(super) const LINGER: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Queue {
    frames: BytesMut,
    /// The bytes that the writer has taken and not yet written.
    writing: usize,
    waiting: Option<Wake>,
}

/// The frames that one end has yet to write. Its senders limit its size: producers by their pending sends,
/// and consumers through [`Self::is_writable_or_wait`].
#[derive(Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    filled: Notify,
    closed: CancellationToken,
}

/// A channel carries one consumer, so there is nobody to take turns with.
struct Grant;

impl WriteGrant for Grant {
    fn allows_read(&self) -> bool {
        true
    }

    fn request_read(&self, wake: Wake) {
        wake(Box::new(Self));
    }
}

impl Outbox {
    pub(super) fn push(&self, frame: &Frame) {
        self.push_with_body(frame, &[]);
    }

    pub(super) fn push_with_body(&self, frame: &Frame, body: &[u8]) {
        if !self.is_closed() {
            frame.encode(body, &mut self.queue.lock().frames);
            self.filled.notify_one();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        let queue = self.queue.lock();
        queue.frames.len() + queue.writing >= FULL_BYTES
    }

    pub(super) fn is_writable_or_wait(&self, wake: &dyn Fn() -> Wake) -> bool {
        let mut queue = self.queue.lock();
        let is_writable = queue.frames.len() + queue.writing < FULL_BYTES;
        if !is_writable {
            queue.waiting = Some(wake());
        }
        is_writable
    }

    /// Ends this direction of the channel after the queued frames.
    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    fn take(&self) -> BytesMut {
        let mut queue = self.queue.lock();
        queue.writing = queue.frames.len();
        let (frames, has_room) = (std::mem::take(&mut queue.frames), queue.writing < FULL_BYTES);
        let waiting = queue.waiting.take_if(|_| has_room);
        drop(queue);
        if let Some(wake) = waiting {
            wake(Box::new(Grant));
        }
        frames
    }

    async fn drain(&self, mut writer: impl AsyncWrite + Unpin) -> Result<()> {
        loop {
            let (is_closed, frames) = (self.is_closed(), self.take());
            if !frames.is_empty() {
                writer.write_all(&frames).await?;
                writer.flush().await?;
            } else if is_closed {
                return writer.shutdown().await;
            } else if timeout(PING_INTERVAL, self.closed.run_until_cancelled(self.filled.notified()))
                .await
                .is_err()
            {
                self.push(&Frame::Ping);
            }
        }
    }
}

pub(super) struct Channel {
    reader: Box<dyn AsyncRead + Send + Sync + Unpin>,
    input: BytesMut,
    pub(super) outbox: Arc<Outbox>,
    /// A stream on the link is an open file, so it counts against the connection limit.
    _permit: Option<ConnectionPermit>,
    /// Cancelled when the writer has given up on its last frames, so that the other end never sees their end.
    abandoned: CancellationToken,
}

impl Channel {
    pub(super) fn new(
        core: &Core,
        stream: impl AsyncRead + AsyncWrite + Send + Sync + 'static,
        permit: Option<ConnectionPermit>,
    ) -> Self {
        let ((reader, writer), outbox) = (tokio::io::split(stream), Arc::<Outbox>::default());
        let (queue, stop, abandoned) = (outbox.clone(), core.tasks().token(), CancellationToken::new());
        let give_up = abandoned.clone();
        core.tasks().spawn("channel writer", OnFailure::Log, async move {
            let lingered = async {
                queue.closed.cancelled().await;
                tokio::time::sleep(LINGER).await;
            };
            tokio::select! {
                _ = queue.drain(writer) => {}
                () = lingered => give_up.cancel(),
                () = stop.cancelled() => {}
            }
            queue.close();
        });
        Self { reader: Box::new(reader), input: BytesMut::new(), outbox, _permit: permit, abandoned }
    }

    /// Returns the next frame other than a ping, and its body. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<(Frame, Bytes)> {
        loop {
            match Frame::decode(&mut self.input)? {
                Some((Frame::Ping, _)) => continue,
                Some(frame) => return Ok(frame),
                None => self.input.reserve(READ_BYTES),
            }
            let read = self.abandoned.run_until_cancelled(self.reader.read_buf(&mut self.input));
            if timeout(3 * PING_INTERVAL, read).await?.unwrap_or(Ok(0))? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Completes when the other end has closed the channel, even if frames are still to be received. Cancel-safe.
    pub(super) async fn ended(&mut self) {
        while self.input.len() < READ_AHEAD_MAX {
            self.input.reserve(READ_BYTES);
            if self.reader.read_buf(&mut self.input).await.unwrap_or(0) == 0 {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Writes the queued frames, and waits until the other end has closed the channel too.
    pub(super) async fn finish(mut self) {
        self.outbox.close();
        let _ended_either_way = timeout(LINGER, async { while self.receive().await.is_ok() {} }).await;
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.outbox.close();
    }
}
