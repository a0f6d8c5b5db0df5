//! Ends work with a broker that has left the cluster. If it is frozen or cut off, its connections stay open.

use crate::transport::{Membership, PeerStream};
use futures::future::{BoxFuture, Fuse, FusedFuture as _, pending};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

/// The time for the last answers of a broker that stops in order, and for the registration of a new one to show.
pub(crate) const GRACE: Duration = Duration::from_millis(250);

/// Completes shortly after a process has left. The id 0 stands for a broker that did not name its process.
pub(crate) fn departure(members: Arc<dyn Membership>, process: u64) -> BoxFuture<'static, ()> {
    if process == 0 {
        return pending().boxed();
    }
    let wait = async move {
        loop {
            members.departed(process).await;
            sleep(GRACE).await;
            if members.departed(process).now_or_never().is_some() {
                return;
            }
        }
    };
    // The set polls `wait` only when that was woken, so a busy stream does not lock the membership for each frame.
    FuturesUnordered::from_iter([wait]).into_future().map(drop).boxed()
}

/// Runs `work` unless `end` completes first.
pub(crate) async fn until<T>(end: impl Future<Output = ()>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = end => None,
    }
}

/// A connection that fails instead of waiting once its peer has left. One task must drive both directions.
pub(crate) struct Relayed {
    stream: PeerStream,
    /// The mutex is never locked. It only makes the type `Sync`.
    departure: Mutex<Fuse<BoxFuture<'static, ()>>>,
}

impl Relayed {
    pub(crate) fn wrap(stream: PeerStream, departure: BoxFuture<'static, ()>) -> PeerStream {
        Box::new(Self { stream, departure: Mutex::new(departure.fuse()) })
    }

    fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut PeerStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let result = operation(Pin::new(&mut self.stream), cx);
        let departure = self.departure.get_mut();
        if result.is_ready() {
            return result;
        } else if !departure.is_terminated() {
            ready!(departure.poll_unpin(cx));
            // The other direction may be waiting too.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }
}

impl AsyncRead for Relayed {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(cx, |stream, cx| stream.poll_read(cx, out))
    }
}

impl AsyncWrite for Relayed {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(cx, |stream, cx| stream.poll_shutdown(cx))
    }
}
