//! The unsent frames of a connection. Those that are ready together share one write, and large bodies are not copied.

use super::frame::Command;
use bytes::{Buf as _, Bytes};
use geminga_common::budget::Permit;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

const COPIED_BYTES_MAX: usize = 4 << 10;
const SLICES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Output {
    /// Each is charged to the connection's budget until it is written.
    chunks: VecDeque<(Bytes, Option<Permit>)>,
    /// Follows the chunks.
    tail: Vec<u8>,
    /// The bytes of the chunks.
    queued: usize,
    is_unflushed: bool,
}

impl Output {
    pub(super) fn len(&self) -> usize {
        self.queued + self.tail.len()
    }

    pub(super) fn has_work(&self) -> bool {
        self.is_unflushed || self.len() > 0
    }

    pub(super) fn push(&mut self, command: Command, permit: Option<Permit>) {
        command.encode_head(&mut self.tail);
        if command.body.len() <= COPIED_BYTES_MAX {
            return self.tail.extend_from_slice(&command.body);
        }
        self.queued += self.tail.len() + command.body.len();
        self.chunks.extend([(std::mem::take(&mut self.tail).into(), None), (command.body, permit)]);
    }

    /// Writes some bytes, or flushes them after the last. Cancel-safe.
    pub(super) async fn write(&mut self, socket: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        if self.len() == 0 {
            return socket.flush().await.map(|()| self.is_unflushed = false);
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let parts = self.chunks.iter().map(|it| &it.0[..]).chain([&self.tail[..]]);
        let count = slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part)).count();
        let mut written = socket.write_vectored(&slices[..count]).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some((first, _)) = self.chunks.front_mut().filter(|_| written > 0) {
            let step = written.min(first.len());
            first.advance(step);
            written -= step;
            self.queued -= step;
            self.chunks.pop_front_if(|it| it.0.is_empty());
        }
        self.tail.drain(..written);
        self.is_unflushed = true;
        Ok(())
    }
}
