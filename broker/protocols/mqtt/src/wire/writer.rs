//! Queues packets, and writes them in batches.

use super::websocket;
use bytes::Bytes;
use geminga_broker_rpc::PeerStream;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::sync::Notify;

/// The queued bytes from which [`Output::ready`] waits.
const FULL_BYTES: usize = 32 << 10;

#[derive(Default)]
struct Queue {
    packets: Vec<u8>,
    /// How much of them answers the client's packets.
    reply_bytes: usize,
    /// The payload of the latest WebSocket ping that is not answered yet.
    ping: Option<Vec<u8>>,
}

/// The packets that wait to be written. Callers bound it with [`Self::ready`].
#[derive(Default)]
pub(crate) struct Output {
    queue: Mutex<Queue>,
    filled: Notify,
    emptied: Notify,
}

impl Output {
    pub(crate) fn push<T>(&self, encode: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let result = encode(&mut self.queue.lock().packets);
        self.filled.notify_one();
        result
    }

    /// Queues an answer. Callers bound these with [`Self::ready_to_reply`].
    pub(crate) fn reply(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut queue = self.queue.lock();
        let before = queue.packets.len();
        encode(&mut queue.packets);
        queue.reply_bytes += queue.packets.len() - before;
        self.filled.notify_one();
    }

    /// Like [`Self::ready`], but counts only answers, so that a slow subscriber's packets are still read.
    pub(crate) async fn ready_to_reply(&self) {
        if self.queue.lock().reply_bytes >= FULL_BYTES {
            self.ready().await;
        }
    }

    pub(super) fn pong(&self, ping: Vec<u8>) {
        self.queue.lock().ping = Some(ping);
        self.filled.notify_one();
    }

    /// Waits until the queue has room.
    pub(crate) async fn ready(&self) {
        let emptied = self.emptied.notified();
        if self.queue.lock().packets.len() >= FULL_BYTES {
            emptied.await;
        }
    }

    fn take(&self) -> Queue {
        let queue = std::mem::take(&mut *self.queue.lock());
        self.emptied.notify_waiters();
        queue
    }
}

pub(crate) struct Writer {
    stream: WriteHalf<PeerStream>,
    output: Arc<Output>,
    /// The rest of the current batch, so that a cancelled write can be continued.
    unwritten: Bytes,
    pub(super) is_websocket: bool,
}

impl Writer {
    pub(super) fn new(stream: WriteHalf<PeerStream>, output: Arc<Output>) -> Self {
        Self { stream, output, unwritten: Bytes::new(), is_websocket: false }
    }

    /// Writes packets as they are queued. After an error it discards them, because the reader must still handle
    /// the packets that the peer sent before it closed.
    pub(crate) async fn run(&mut self) -> Infallible {
        while self.flush().await.is_ok() {
            self.output.filled.notified().await;
        }
        loop {
            self.output.take();
            self.output.filled.notified().await;
        }
    }

    pub(super) async fn flush(&mut self) -> std::io::Result<()> {
        loop {
            self.stream.write_all_buf(&mut self.unwritten).await?;
            let Queue { packets, ping, .. } = self.output.take();
            self.unwritten =
                if self.is_websocket { websocket::frames(ping.as_deref(), &packets) } else { packets }.into();
            if self.unwritten.is_empty() {
                return self.stream.flush().await;
            }
        }
    }

    pub(crate) async fn close(&mut self) -> std::io::Result<()> {
        self.flush().await?;
        if self.is_websocket {
            self.stream.write_all(websocket::CLOSE).await?;
        }
        self.stream.shutdown().await
    }
}
