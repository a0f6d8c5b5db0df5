//! A TCP connection with or without TLS.

use super::Socket;
use std::io::{ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsStream;

/// The identity in a certificate that the TLS handshake has verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerCertificate {
    /// The subject's common name. `None` unless the subject has exactly one.
    pub common_name: Option<String>,
    /// The end of the certificate's validity, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

impl PeerCertificate {
    fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let mut names = certificate.subject().iter_common_name();
        let common_name = match (names.next(), names.next()) {
            (Some(name), None) => name.as_str().ok().map(ToOwned::to_owned),
            _ => None,
        };
        let expires = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
        Some(Self { common_name, expires_ms: expires.saturating_mul(1000) })
    }
}

/// A TCP connection with or without TLS. With TLS, written bytes may stay in a buffer until a flush.
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS, after the handshake.
    Tls(Box<TlsStream<Socket>>),
}

/// The reading half of a [`Stream`].
pub enum ReadHalf {
    /// Without TLS.
    Plain(OwnedReadHalf),
    /// With TLS. Both halves share a lock, which is held during each read or write.
    Tls(tokio::io::ReadHalf<Stream>),
}

/// The writing half of a [`Stream`].
pub enum WriteHalf {
    /// Without TLS.
    Plain(OwnedWriteHalf),
    /// With TLS. Both halves share a lock, which is held during each read or write.
    Tls(tokio::io::WriteHalf<Stream>),
}

impl Stream {
    /// The certificate that the peer presented, if any.
    #[must_use]
    pub fn peer_certificate(&self) -> Option<PeerCertificate> {
        let Self::Tls(stream) = self else { return None };
        PeerCertificate::parse(stream.get_ref().1.peer_certificates()?.first()?)
    }

    /// Splits the connection, so that one task can read and another can write.
    #[must_use]
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self {
            Self::Plain(socket) => {
                let (read, write) = socket.into_split();
                (ReadHalf::Plain(read), WriteHalf::Plain(write))
            }
            tls => {
                let (read, write) = tokio::io::split(tls);
                (ReadHalf::Tls(read), WriteHalf::Tls(write))
            }
        }
    }
}

/// Reads as many TLS records as have arrived and fit into `buffer`. rustls returns one record of at most
/// 16 KiB per read, which would split up the batches of callers that process one read at a time.
fn read_records(
    stream: &mut TlsStream<Socket>,
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<Result<()>> {
    let start = buffer.filled().len();
    loop {
        let before = buffer.filled().len();
        match Pin::new(&mut *stream).poll_read(cx, buffer) {
            Poll::Ready(Ok(())) if buffer.filled().len() > before && buffer.remaining() > 0 => {}
            // Return the data first. The next read gets the error or the end of the stream.
            _ if buffer.filled().len() > start => return Poll::Ready(Ok(())),
            // Many clients close without TLS's close_notify. Our protocols detect truncation by their framing.
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                return Poll::Ready(Ok(()));
            }
            other => return other,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(cx, buffer),
            Self::Tls(stream) => read_records(stream, cx, buffer),
        }
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_read(cx, buffer),
            Self::Tls(half) => Pin::new(half).poll_read(cx, buffer),
        }
    }
}

/// Implements `AsyncWrite` for an enum with the variants `Plain` and `Tls` by delegating to them.
macro_rules! delegate_write {
    ($name:ident) => {
        impl AsyncWrite for $name {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
                match self.get_mut() {
                    Self::Plain(inner) => Pin::new(inner).poll_write(cx, bytes),
                    Self::Tls(inner) => Pin::new(inner).poll_write(cx, bytes),
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<Result<usize>> {
                match self.get_mut() {
                    Self::Plain(inner) => Pin::new(inner).poll_write_vectored(cx, slices),
                    Self::Tls(inner) => Pin::new(inner).poll_write_vectored(cx, slices),
                }
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                match self.get_mut() {
                    Self::Plain(inner) => Pin::new(inner).poll_flush(cx),
                    Self::Tls(inner) => Pin::new(inner).poll_flush(cx),
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                match self.get_mut() {
                    Self::Plain(inner) => Pin::new(inner).poll_shutdown(cx),
                    Self::Tls(inner) => Pin::new(inner).poll_shutdown(cx),
                }
            }
        }
    };
}

delegate_write!(Stream);
delegate_write!(WriteHalf);
