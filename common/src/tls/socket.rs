//! The socket under a TLS connection. rustls reads 4 KiB at a time, so a busy socket is read ahead in larger pieces.

use bytes::{Buf as _, BytesMut};
use std::io::{IoSlice, Result};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

const READ_AHEAD: usize = 64 << 10;
/// A read of this many bytes that fills its buffer shows that more is waiting.
const BUSY_FROM: usize = 2 << 10;

/// A TCP socket that has a read buffer only while it is busy.
pub struct Socket {
    tcp: TcpStream,
    ahead: BytesMut,
    is_busy: bool,
}

impl From<TcpStream> for Socket {
    fn from(tcp: TcpStream) -> Self {
        Self { tcp, ahead: BytesMut::new(), is_busy: false }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let this = self.get_mut();
        if this.ahead.is_empty() && !this.is_busy {
            let wanted = buffer.remaining();
            ready!(Pin::new(&mut this.tcp).poll_read(cx, buffer))?;
            this.is_busy = wanted >= BUSY_FROM && buffer.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        let mut read = Poll::Ready(Ok(0));
        if this.ahead.is_empty() {
            this.ahead.reserve(READ_AHEAD);
            read = pin!(this.tcp.read_buf(&mut this.ahead)).poll(cx);
            this.is_busy = this.ahead.len() >= READ_AHEAD;
        }
        let count = this.ahead.len().min(buffer.remaining());
        buffer.put_slice(&this.ahead[..count]);
        this.ahead.advance(count);
        if this.ahead.is_empty() && !this.is_busy {
            this.ahead = BytesMut::new();
        }
        read.map_ok(drop)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn bytes_arrive_in_order_and_a_drained_socket_has_no_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = Socket::from(listener.accept().await.unwrap().0);
        let sent: Vec<u8> = (0..1_000_003_u32).map(|at| (at % 251) as u8).collect();
        let send = async {
            peer.write_all(&sent).await.unwrap();
            peer.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let mut piece = [0; 4096];
        let mut has_read_ahead = false;
        let receive = async {
            while let count @ 1.. = socket.read(&mut piece).await.unwrap() {
                received.extend_from_slice(&piece[..count]);
                has_read_ahead |= !socket.ahead.is_empty();
            }
        };
        tokio::join!(send, receive);
        assert!(received == sent && has_read_ahead);
        assert_eq!(socket.ahead.capacity(), 0);
    }
}
