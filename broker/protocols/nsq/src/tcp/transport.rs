//! The socket with its buffers, and its upgrades to TLS and compression.

use crate::error::Closed;
use crate::wire::{Codec, Compression, Frames};
use geminga_common::byte_meter::Meter;
use geminga_common::framed::{Input, Output, PartialFrame};
use geminga_common::tls::{Acceptor, PeerCertificate, Stream};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

const READ_MAX: usize = 128 << 10;

pub(super) enum Progress {
    Read,
    Written,
}

pub(super) struct Transport {
    /// Decompressed bytes that are not parsed yet.
    pub(super) input: Input,
    pub(super) out: Frames,
    stream: Stream,
    meter: Meter,
    codec: Option<Codec>,
    compressed_input: Input,
    compressed_output: Output,
}

impl Transport {
    pub(super) fn new(socket: TcpStream, meter: Meter) -> Self {
        Self {
            input: Input::default(),
            out: Frames::default(),
            stream: Stream::Plain(socket),
            meter,
            codec: None,
            compressed_input: Input::default(),
            compressed_output: Output::default(),
        }
    }

    pub(super) fn certificate(&self) -> Option<PeerCertificate> {
        self.stream.peer_certificate()
    }

    /// The bytes that wait to be written.
    pub(super) fn backlog(&self) -> usize {
        self.out.0.len() + self.compressed_output.len()
    }

    /// Sends the pending output unchanged, and confirms each upgrade inside the new layer.
    pub(super) async fn upgrade(
        mut self,
        tls: Option<&Acceptor>,
        compression: Option<Compression>,
    ) -> io::Result<Self> {
        self.flush().await?;
        if let Some(acceptor) = tls {
            // Bytes that arrived in plain text must not count as protected.
            let socket = match self.stream {
                Stream::Plain(socket) if self.input.bytes.is_empty() => socket,
                _ => return Err(io::Error::other("the client sent data before the TLS handshake")),
            };
            self.stream = acceptor.accept(socket).await?;
            self.out.ok();
            self.flush().await?;
        }
        if let Some(compression) = compression {
            self.codec = Some(Codec::new(compression));
            self.compressed_input = std::mem::take(&mut self.input);
            self.out.ok();
        }
        Ok(self)
    }

    /// Writes and reads until either makes progress. Cancel-safe.
    pub(super) async fn exchange(
        &mut self,
        may_read: bool,
        partial: &mut PartialFrame,
    ) -> Result<Progress, Closed> {
        let incomplete = if may_read { self.input.bytes.len() } else { 0 };
        let mut progress = Progress::Written;
        let exchange = poll_fn(|task| {
            let backlog = self.backlog();
            let _is_flushed = self.poll_flush(task)?;
            if may_read && let Poll::Ready(read) = self.poll_fill(task) {
                progress = Progress::Read;
                return Poll::Ready(read);
            }
            if self.backlog() < backlog { Poll::Ready(Ok(0)) } else { Poll::Pending }
        });
        partial.read(incomplete, exchange).await.map_err(io::Error::other)??;
        Ok(progress)
    }

    /// Frees the buffers that are empty.
    pub(super) fn shrink(&mut self) {
        self.input.shrink();
        self.compressed_input.shrink();
        self.out.0.shrink();
        self.compressed_output.shrink();
    }

    /// Sends the remaining output. Input is discarded until its end, because a reset could destroy that output.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.stream.shutdown().await?;
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await.map(drop)
    }

    async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|task| self.poll_flush(task)).await
    }

    fn poll_flush(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if let Some(codec) = &mut self.codec
                && self.compressed_output.is_flushed()
                && !self.out.0.is_empty()
            {
                let mut compressed = Vec::new();
                codec.encode(&self.out.0.take(), &mut compressed)?;
                self.compressed_output.push_slice(compressed.into());
            }
            let output = if self.codec.is_some() { &mut self.compressed_output } else { &mut self.out.0 };
            if output.is_flushed() {
                return Poll::Ready(Ok(()));
            }
            self.meter.sent(ready!(output.poll_write(task, &mut self.stream, usize::MAX))?);
        }
    }

    /// Returns the bytes that were read from the socket, which are none if earlier ones were decompressed instead.
    fn poll_fill(&mut self, task: &mut Context<'_>) -> Poll<Result<usize, Closed>> {
        if let Some(codec) = &mut self.codec
            && codec.decode(&mut self.compressed_input.bytes, &mut self.input.bytes)?
        {
            return Poll::Ready(Ok(0));
        }
        let input = if self.codec.is_some() { &mut self.compressed_input } else { &mut self.input };
        let read = ready!(pin!(input.read(&mut self.stream, READ_MAX)).poll(task))?;
        self.meter.received(&input.bytes[input.bytes.len() - read..]);
        Poll::Ready(if read == 0 { Err(Closed::ByClient) } else { Ok(read) })
    }
}
