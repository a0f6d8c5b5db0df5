//! Minimal HTTP/1.1 parsing for a proxy: finds where heads and bodies end.

use anyhow::{Context as _, Result, bail};
use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Maximum size of an HTTP start line and headers, in bytes.
const HEAD_MAX: usize = 64 << 10;

/// A connection with its read buffer.
pub(crate) struct Conn {
    pub(crate) stream: TcpStream,
    buffer: BytesMut,
}

/// The start line and headers, unmodified.
pub(crate) struct Head(String);

/// How an HTTP body is delimited: by a known length or by chunked encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Length {
    Bytes(u64),
    Chunked,
}

/// How much of an HTTP body has not been read yet.
pub(crate) enum Body {
    Left(u64),
    /// Bytes until the next chunk-size line, and whether the current chunk is the last.
    Chunks(u64, bool),
}

impl Length {
    pub(crate) fn body(self) -> Body {
        match self {
            Length::Bytes(bytes) => Body::Left(bytes),
            Length::Chunked => Body::Chunks(0, false),
        }
    }
}

impl Head {
    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub(crate) fn method(&self) -> &str {
        self.word(0)
    }

    pub(crate) fn target(&self) -> &str {
        self.word(1)
    }

    fn word(&self, nth: usize) -> &str {
        self.0.lines().next().and_then(|line| line.split(' ').nth(nth)).unwrap_or_default()
    }

    fn header(&self, wanted: &str) -> Option<&str> {
        let headers = self.0.lines().skip(1).filter_map(|line| line.split_once(':'));
        headers.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
    }

    /// Returns how the body after these headers is delimited. Set `answer` for a response; a response to HEAD
    /// needs separate handling.
    pub(crate) fn length(&self, answer: bool) -> Result<Length> {
        if answer && matches!(self.word(1), "204" | "304") {
            return Ok(Length::Bytes(0));
        }
        if self.header("transfer-encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
            return Ok(Length::Chunked);
        }
        match self.header("content-length") {
            Some(length) => Ok(Length::Bytes(length.parse().context("content-length")?)),
            None if answer => bail!("an answer without a length"),
            None => Ok(Length::Bytes(0)),
        }
    }
}

impl Conn {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, buffer: BytesMut::with_capacity(256 << 10) }
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(bytes).await?)
    }

    /// Reads more into the buffer. Returns false at the end of the stream.
    async fn fill(&mut self) -> Result<bool> {
        self.buffer.reserve(256 << 10);
        Ok(self.stream.read_buf(&mut self.buffer).await? > 0)
    }

    /// Reads the next start line and headers. Returns `None` if the peer closed the connection between
    /// messages.
    pub(crate) async fn head(&mut self) -> Result<Option<Head>> {
        loop {
            if let Some(at) = self.buffer.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                let head = self.buffer.split_to(at + 4);
                return Ok(Some(Head(String::from_utf8(head.to_vec())?)));
            }
            if self.buffer.len() > HEAD_MAX {
                bail!("a head of {} bytes", self.buffer.len());
            }
            if !self.fill().await? {
                return if self.buffer.is_empty() { Ok(None) } else { bail!("cut off in a head") };
            }
        }
    }

    /// Returns up to `most` raw bytes of the body, or `None` at its end.
    pub(crate) async fn body(&mut self, body: &mut Body, most: usize) -> Result<Option<Bytes>> {
        let left = match body {
            Body::Left(left) => left,
            Body::Chunks(left, last) => {
                if *left == 0 {
                    if *last {
                        return Ok(None);
                    }
                    let (line, size) = self.chunk_size().await?;
                    // The size line, the chunk, and the CRLF after it.
                    *left = (line + size + 2) as u64;
                    *last = size == 0;
                }
                left
            }
        };
        if *left == 0 {
            return Ok(None);
        }
        while self.buffer.is_empty() {
            if !self.fill().await? {
                bail!("cut off in a body");
            }
        }
        let take = self.buffer.len().min(most).min(usize::try_from(*left)?);
        *left -= take as u64;
        Ok(Some(self.buffer.split_to(take).freeze()))
    }

    /// Peeks at the next chunk-size line. Returns the line's length and the chunk's size.
    async fn chunk_size(&mut self) -> Result<(usize, usize)> {
        loop {
            if let Some(at) = self.buffer.windows(2).position(|bytes| bytes == b"\r\n") {
                let line = std::str::from_utf8(&self.buffer[..at])?;
                let size = usize::from_str_radix(line.split(';').next().unwrap_or_default().trim(), 16)?;
                return Ok((at + 2, size));
            }
            if !self.fill().await? {
                bail!("cut off in a chunk");
            }
        }
    }

    /// Reads and discards an HTTP body.
    pub(crate) async fn skip(&mut self, length: &Length) -> Result<()> {
        let mut body = length.body();
        while let Some(mut piece) = self.body(&mut body, usize::MAX).await? {
            piece.advance(piece.len());
        }
        Ok(())
    }
}
