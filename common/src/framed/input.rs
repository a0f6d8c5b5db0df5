//! A read buffer that grows only for clients that fill it.

use bytes::BytesMut;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _};

const READ_MIN: usize = 1 << 10;

/// The bytes that a client has sent.
#[derive(Default)]
pub struct Input {
    /// The codec removes complete frames from the front.
    pub bytes: BytesMut,
    last_read: usize,
}

impl Input {
    /// Reads once, after reserving at most `reserve_max` more bytes. Returns 0 at the end of the stream. Cancel-safe.
    pub async fn read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        reserve_max: usize,
    ) -> io::Result<usize> {
        self.bytes.reserve((2 * self.last_read).max(READ_MIN).min(reserve_max));
        self.last_read = socket.read_buf(&mut self.bytes).await?;
        Ok(self.last_read)
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.bytes.is_empty() {
            *self = Self::default();
        }
    }
}
