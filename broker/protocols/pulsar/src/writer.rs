//! The writer task of a connection, which writes the outbox to the socket in bounded pieces.
//!
//! The thread that writes also copies the bytes; over loopback it does the receiver's work too, about 5 ms per
//! megabyte. A consumer that is far behind gets megabytes at a time, so its batches are written on the low-priority
//! pool, where they do not delay the publishers on this thread. The exception is a connection with producers, whose
//! receipts would wait in the pool. Other responses do wait there, but at most for [`POOL_TIMEOUT`].
//!
//! The kernel locks a socket during a write, so reading from that connection may wait for one write of the pool.
//! TLS connections never use the pool: their reader shares a lock with the writer, and would block its thread
//! for as long as a preempted pool thread holds that lock.

use crate::outbox::Batch;
use crate::peer::{Peer, ProducerSlot};
use geminga_common::byte_meter::Meter;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tls::WriteHalf;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

/// The most bytes in one write. The task yields after each write.
const WRITE_MAX: usize = 256 << 10;

/// The most bytes in one write on the low-priority pool. It is small because a kernel that does not preempt a
/// write makes publishers on the same core wait for it.
const POOL_WRITE_MAX: usize = 64 << 10;

/// The fewest queued bytes that are written on the low-priority pool. Fewer are not worth a thread switch,
/// and mean that the consumer is keeping up.
const POOL_BATCH_MIN: usize = 128 << 10;

/// How long the low-priority pool may take for a write. The writer task then writes the rest itself, because
/// a busy machine may starve the pool.
const POOL_TIMEOUT: Duration = Duration::from_secs(1);

/// A socket and what is to be written to it.
struct Writer {
    socket: WriteHalf,
    meter: Meter,
    batch: Batch,
    /// The total bytes written to the socket. The connection's outgoing queue shares this counter.
    written: Arc<AtomicU64>,
}

/// Writes a connection's outgoing queue to its socket until the connection closes or fails. `catch_up` is the
/// low-priority thread pool that writes to consumers that are far behind. Returns the socket if
/// [`Peer::keep_socket`] was called.
pub(crate) async fn drain(
    peer: &Peer,
    socket: WriteHalf,
    meter: Meter,
    catch_up: &LowPriorityPool,
) -> Option<WriteHalf> {
    let outbox = &peer.outbox;
    let is_plain = matches!(socket, WriteHalf::Plain(_));
    let mut writer = Writer { socket, meter, batch: Batch::default(), written: outbox.written.clone() };
    while outbox.take(&mut writer.batch).await {
        let Batch { frames, catching_up } = &writer.batch;
        if is_plain && *catching_up && frames.len() >= POOL_BATCH_MIN && !publishes(peer) {
            match catch_up.run(writer.write_for(POOL_TIMEOUT, POOL_WRITE_MAX)).await {
                Ok(Ok(begun)) => writer = begun,
                Ok(Err(_)) | Err(_) => {
                    outbox.close();
                    return None;
                }
            }
        }
        if writer.write_all(WRITE_MAX).await.is_err() {
            outbox.close();
            return None;
        }
    }
    // Everything queued before the close has been written.
    if peer.keeps_socket() {
        return Some(writer.socket);
    }
    let _peer_may_be_gone = writer.socket.shutdown().await;
    None
}

/// Whether the connection has a producer that the broker has not closed.
fn publishes(peer: &Peer) -> bool {
    peer.slots().producers.values().any(|slot| !matches!(slot, ProducerSlot::ClosedByBroker(_)))
}

impl Writer {
    /// Writes the queued frames for at most `longest`. Unwritten bytes stay in the batch.
    async fn write_for(mut self, longest: Duration, write_max: usize) -> std::io::Result<Self> {
        timeout(longest, self.write_all(write_max)).await.unwrap_or(Ok(()))?;
        Ok(self)
    }

    /// Writes the whole batch, at most `write_max` bytes at a time. If it is cancelled, the batch holds the rest.
    async fn write_all(&mut self, write_max: usize) -> std::io::Result<()> {
        let frames = &mut self.batch.frames;
        while !frames.is_flushed() {
            let written = poll_fn(|task| frames.poll_write(task, &mut self.socket, write_max)).await?;
            self.meter.sent(written);
            self.written.fetch_add(written as u64, Ordering::Relaxed);
            if !frames.is_empty() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::FutureExt as _;
    use geminga_common::clock::Mono;
    use geminga_common::ids::{ProducerId, RequestId};
    use geminga_common::tasks::TaskGroup;
    use tokio::net::{TcpListener, TcpStream};

    /// Our half of a connection, and the client's end.
    async fn connected() -> (WriteHalf, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (ours, theirs) =
            tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
        let ours = ours.unwrap();
        ours.writable().await.unwrap();
        (WriteHalf::Plain(ours.into_split().1), theirs.unwrap().0)
    }

    /// Reads and counts the bytes that have already reached the client, without waiting.
    fn arrived(client: &TcpStream, into: &mut Vec<u8>) -> usize {
        let before = into.len();
        while matches!(client.try_read_buf(into), Ok(1..)) {}
        into.len() - before
    }

    #[tokio::test]
    async fn megabytes_are_written_in_pieces_and_arrive_in_order() {
        let (socket, client) = connected().await;
        // One entry is larger than the limit of a single write.
        let bodies: Vec<Bytes> = [16 << 10; 100]
            .into_iter()
            .chain([1 << 20])
            .zip(0..)
            .map(|(len, n)| vec![n; len].into())
            .collect();
        let peer = Peer::new(1, "/c".into());
        let mut wanted = Vec::new();
        for body in &bodies {
            peer.outbox.push().frame_with_body(|out| out.extend_from_slice(b"head"), body);
            wanted.extend_from_slice(b"head");
            wanted.extend_from_slice(body);
        }
        peer.outbox.finish();
        let pool = LowPriorityPool::inline();
        let mut writing = std::pin::pin!(drain(&peer, socket, Meter::default(), &pool));
        let mut got = Vec::new();
        loop {
            let done = futures::poll!(writing.as_mut()).is_ready();
            tokio::task::yield_now().await;
            let turn = arrived(&client, &mut got);
            assert!(turn <= WRITE_MAX, "{turn} bytes without a turn for others");
            if done {
                break;
            }
        }
        assert!(got == wanted, "{} of {} bytes", got.len(), wanted.len());
        assert_eq!(peer.outbox.written(), wanted.len() as u64);
    }

    /// Reads what has arrived, and returns whether the broker's side has closed the connection.
    fn client_has_all(client: &TcpStream, into: &mut Vec<u8>) -> bool {
        loop {
            match client.try_read_buf(into) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(_) => return false,
            }
        }
    }

    /// Returns whether any bytes reach the client while the low-priority pool is blocked. Also checks that
    /// all arrive once the pool is free.
    async fn bypasses_the_pool(bytes: usize, old: bool, producer: Option<ProducerSlot>) -> bool {
        let tasks = TaskGroup::new();
        let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
        let (free, busy) = std::sync::mpsc::sync_channel::<()>(1);
        let (begun, begins) = tokio::sync::oneshot::channel();
        let (socket, client) = connected().await;
        let peer = Peer::new(1, "/c".into());
        peer.slots().producers.extend(producer.map(|slot| (ProducerId(1), slot)));
        let mut push = peer.outbox.push();
        if old {
            push.mark_catching_up();
        }
        push.frame_with_body(|_| {}, &vec![7; bytes].into());
        drop(push);
        peer.outbox.finish();
        let blocked = pool.run(async move {
            begun.send(()).unwrap();
            let _until_it_is_free = busy.recv();
        });
        let mut got = Vec::new();
        let writing = async {
            begins.await.unwrap();
            let mut writing = std::pin::pin!(drain(&peer, socket, Meter::default(), &pool).fuse());
            for _ in 0..100 {
                let _done_or_not = futures::poll!(writing.as_mut());
                tokio::task::yield_now().await;
            }
            let came = arrived(&client, &mut got) > 0;
            drop(free);
            while !client_has_all(&client, &mut got) {
                let _done_or_not = futures::poll!(writing.as_mut());
                tokio::task::yield_now().await;
            }
            came
        };
        let (done, came) = tokio::join!(blocked, writing);
        done.unwrap();
        assert!(got == vec![7; bytes], "{} of {bytes} bytes", got.len());
        tasks.stop();
        came
    }

    #[tokio::test]
    async fn old_messages_are_written_in_the_pool_unless_they_are_few_or_the_client_publishes() {
        assert!(!bypasses_the_pool(1 << 20, true, None).await);
        assert!(bypasses_the_pool(1 << 20, false, None).await, "recent messages");
        assert!(bypasses_the_pool(POOL_BATCH_MIN / 2, true, None).await, "few");
        let publishes = Some(ProducerSlot::Pending(RequestId(1)));
        assert!(bypasses_the_pool(1 << 20, true, publishes).await, "receipts would wait");
        let gone = Some(ProducerSlot::ClosedByBroker(Mono::ZERO));
        assert!(!bypasses_the_pool(1 << 20, true, gone).await, "it publishes elsewhere");
    }

    #[tokio::test]
    async fn the_rest_of_a_timed_out_batch_is_written_in_order() {
        let (socket, client) = connected().await;
        let batch: Vec<u8> = (0..8_000_000u32).map(|n| (n / 1000) as u8).collect();
        let mut batch_of = Batch::default();
        for chunk in batch.chunks(10_000) {
            batch_of.frames.push(&Bytes::copy_from_slice(chunk));
        }
        let writer = Writer { socket, meter: Meter::default(), batch: batch_of, written: Arc::default() };
        // The client is not reading yet.
        let mut writer = writer.write_for(Duration::from_millis(20), POOL_WRITE_MAX).await.unwrap();
        let before = writer.written.load(Ordering::Relaxed) as usize;
        assert!((1..batch.len()).contains(&before), "{before} bytes");
        let written = writer.written.clone();
        let rest = async move {
            writer.write_all(WRITE_MAX).await.unwrap();
            writer.socket.shutdown().await.unwrap();
        };
        let mut got = Vec::new();
        let reads = async {
            while !client_has_all(&client, &mut got) {
                client.readable().await.unwrap();
            }
        };
        tokio::join!(rest, reads);
        assert!(got == batch, "{} of {} bytes", got.len(), batch.len());
        assert_eq!(written.load(Ordering::Relaxed) as usize, batch.len());
    }
}
