//! The bytes that a client has sent. Large frames are received into pooled buffers, from which a bookie in the same
//! process writes to disk without a copy.

use crate::read_ahead::{CHUNK_MIN, ReadAhead};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use geminga_common::buffer_pool::{BUFFER_SIZES, Buffer};
use geminga_common::copies;
use geminga_proto::frame::{self, Frame, FrameError, FrameLimits};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The size fields at the start of a frame.
const HEAD: usize = 8;
/// After a large frame, only this much of the next one is read at first, because it may have to be copied.
const PEEK: usize = 64;

/// A frame whose size fields are valid, and up to [`PEEK`] bytes after it.
struct LargeFrame {
    buffer: Buffer,
    length: usize,
    filled: usize,
}

pub(crate) struct Input {
    /// Empty while there is a `large` frame.
    buffer: BytesMut,
    large: Option<LargeFrame>,
    read_ahead: ReadAhead,
    was_large: bool,
}

impl Input {
    pub(crate) fn new() -> Self {
        Self {
            buffer: BytesMut::with_capacity(CHUNK_MIN),
            large: None,
            read_ahead: ReadAhead::new(),
            was_large: false,
        }
    }

    pub(crate) fn allow_large_chunks(&mut self) {
        self.read_ahead.allow_large_chunks();
    }

    /// The bytes after the last frame that was taken.
    pub(crate) fn unparsed(&self) -> &[u8] {
        self.large.as_ref().map_or(&self.buffer, |large| &large.buffer[..large.filled])
    }

    /// Reads once, after [`Self::next_frame`] has returned `None`. Returns 0 at the end of the stream. Cancel-safe.
    pub(crate) async fn read(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> io::Result<usize> {
        let have = self.buffer.len();
        let needed = frame::needed(&self.buffer);
        if (HEAD..needed / 2).contains(&have)
            && let Some(mut buffer) = Buffer::take(needed + PEEK)
        {
            copies::note(have);
            buffer[..have].copy_from_slice(&self.buffer);
            self.buffer.clear();
            self.large = Some(LargeFrame { buffer, length: needed, filled: have });
        }
        if let Some(large) = &mut self.large {
            let read = socket.read(&mut large.buffer[large.filled..]).await?;
            large.filled += read;
            return Ok(read);
        }
        let plan = self.read_ahead.plan(have, needed, self.buffer.capacity());
        if let Some(room) = plan.room {
            copies::note(have);
            self.buffer.reserve(room);
        }
        let limit = if self.was_large && have < HEAD { plan.limit.min(PEEK) } else { plan.limit };
        let read = socket.read_buf(&mut (&mut self.buffer).limit(limit)).await?;
        self.read_ahead.read(read);
        Ok(read)
    }

    /// See [`frame::next_frame`].
    pub(crate) fn next_frame(&mut self, limits: FrameLimits) -> Result<Option<Frame>, FrameError> {
        let frame = match self.large.take_if(|large| large.filled >= large.length) {
            Some(LargeFrame { buffer, length, filled }) => {
                self.buffer.extend_from_slice(&buffer[length..filled]);
                let mut rest = Bytes::from_owner(buffer).slice(4..length);
                let command_size = rest.get_u32() as usize;
                Some(Frame { command: rest.split_to(command_size), rest })
            }
            None => frame::next_frame(&mut self.buffer, limits)?,
        };
        if let Some(frame) = &frame {
            let length = HEAD + frame.command.len() + frame.rest.len();
            self.read_ahead.frame_taken(length);
            self.was_large = BUFFER_SIZES.contains(&(length + PEEK));
        }
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::buffer_pool;
    use geminga_common::rng::Rng;

    #[tokio::test]
    async fn frames_do_not_depend_on_their_sizes_or_on_how_they_arrive() {
        let mut pooled = 0;
        for seed in 0..20 {
            let mut rng = Rng::seeded(seed);
            let mut wire = Vec::new();
            let mut sent = Vec::new();
            for nth in 0..20 {
                let size =
                    [0, 1000, 65_400, 130_000, (1 << 20) - 150][rng.below(5) as usize] + rng.below(200);
                let command = vec![nth; 1 + rng.below(30) as usize];
                let rest = vec![!nth; size as usize];
                wire.put_u32((4 + command.len() + rest.len()) as u32);
                wire.put_u32(command.len() as u32);
                wire.extend_from_slice(&command);
                wire.extend_from_slice(&rest);
                sent.push(Frame { command: command.into(), rest: rest.into() });
            }
            let mut input = Input::new();
            let mut unread = &wire[..];
            let mut sent = sent.into_iter();
            input.allow_large_chunks();
            loop {
                let arrived = 1 + [8, 5000, 300_000].map(|most| rng.below(most))[rng.below(3) as usize];
                if input.read(&mut tokio::io::AsyncReadExt::take(&mut unread, arrived)).await.unwrap() == 0 {
                    break;
                }
                while let Some(frame) = input.next_frame(FrameLimits::default()).unwrap() {
                    pooled += usize::from(buffer_pool::contains(&frame.rest));
                    assert!(Some(frame) == sent.next(), "seed {seed}");
                }
            }
            assert!(sent.next().is_none() && input.unparsed().is_empty(), "seed {seed}");
        }
        assert!(pooled > 50, "{pooled}");
    }
}
