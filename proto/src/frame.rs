//! Splits a connection's byte stream into frames: `[total u32be][command size u32be][command][rest]`.
//!
//! A [`Frame`] shares the read buffer's memory, so nothing is copied. Sizes from the peer are checked against
//! [`FrameLimits`] before they are used for any allocation. The protocol has no marker for resynchronising,
//! so the connection must be closed after an error.

use bytes::{Bytes, BytesMut};

/// `max_message_size` announced to clients unless configured otherwise, in bytes.
pub const DEFAULT_MAX_MESSAGE_SIZE: usize = 5 * 1024 * 1024;

/// Bytes allowed in a frame beyond the maximum message size, for the command, metadata and size fields.
pub const FRAME_PADDING: usize = 10 * 1024;

/// Bytes of the length field that opens a frame.
const TOTAL_FIELD: usize = 4;
/// Bytes of the total size and the command size together.
const HEAD: usize = 8;

/// Bounds on what a peer may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLimits {
    /// Largest whole frame in bytes, its length field included.
    pub max_frame: usize,
}

impl FrameLimits {
    /// Limits that allow messages of `max_message_size` bytes.
    #[must_use]
    pub const fn for_message_size(max_message_size: usize) -> Self {
        Self { max_frame: max_message_size.saturating_add(FRAME_PADDING) }
    }
}

impl Default for FrameLimits {
    fn default() -> Self {
        Self::for_message_size(DEFAULT_MAX_MESSAGE_SIZE)
    }
}

/// One frame. It shares the read buffer's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The encoded `BaseCommand`; never empty.
    pub command: Bytes,
    /// The bytes after the command: the input of [`crate::payload::parse_payload`] for SEND and MESSAGE,
    /// otherwise empty.
    pub rest: Bytes,
}

/// Why a frame, or the part after its command, cannot be read. [`FrameError::code`] is stable for logs and
/// metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The total size is too small for a command.
    #[error("frame of {total} bytes is too short to hold a command")]
    TooShort {
        /// Total size as sent.
        total: usize,
    },
    /// The frame is larger than the limit.
    #[error("frame of {frame} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Size of the whole frame in bytes.
        frame: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The command is empty or reaches past the end of its frame.
    #[error("command of {command} bytes is empty or exceeds the {room} bytes left in its frame")]
    BadCommandSize {
        /// Command size as sent.
        command: usize,
        /// Bytes left in the frame.
        room: usize,
    },
    /// The part after the command is truncated.
    #[error("message ends inside its {field}: {needed} bytes needed, {found} available")]
    PayloadTruncated {
        /// The truncated field.
        field: &'static str,
        /// Bytes needed.
        needed: usize,
        /// Bytes available.
        found: usize,
    },
    /// The checksum does not match the bytes it covers.
    #[error("checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    ChecksumMismatch {
        /// Checksum carried by the message.
        stored: u32,
        /// Checksum of its bytes.
        computed: u32,
    },
}

impl FrameError {
    /// A short stable name of the error.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooShort { .. } => "frame-too-short",
            Self::TooLarge { .. } => "frame-too-large",
            Self::BadCommandSize { .. } => "bad-command-size",
            Self::PayloadTruncated { .. } => "payload-truncated",
            Self::ChecksumMismatch { .. } => "checksum-mismatch",
        }
    }
}

/// Reads a big-endian `u32` at `at` as a size.
fn size_at(buf: &[u8], at: usize) -> Option<usize> {
    let field = buf.get(at..)?.first_chunk::<4>()?;
    Some(u32::from_be_bytes(*field) as usize)
}

/// The total length of the frame at the start of `buf`, or 4 while its length field is incomplete.
///
/// The value comes from the peer. Use it to size a buffer only after [`next_frame`] returned `Ok(None)` for
/// the same bytes, which means that it is within the limits.
#[must_use]
pub fn needed(buf: &[u8]) -> usize {
    size_at(buf, 0).map_or(TOTAL_FIELD, |total| total.saturating_add(TOTAL_FIELD))
}

/// Removes and returns the next complete frame, or returns `None` if more bytes are needed.
///
/// Sizes are checked as soon as they arrive, without waiting for the rest of the frame.
///
/// # Errors
/// [`FrameError::TooShort`], [`FrameError::TooLarge`] or [`FrameError::BadCommandSize`]. `buf` is then
/// unchanged, and the connection must be closed.
pub fn next_frame(buf: &mut BytesMut, limits: FrameLimits) -> Result<Option<Frame>, FrameError> {
    let Some(total) = size_at(buf, 0) else { return Ok(None) };
    // Only the command's size field must fit here. The command size itself is checked below.
    let Some(room) = total.checked_sub(HEAD - TOTAL_FIELD) else {
        return Err(FrameError::TooShort { total });
    };
    let frame = total.saturating_add(TOTAL_FIELD);
    if frame > limits.max_frame {
        return Err(FrameError::TooLarge { frame, limit: limits.max_frame });
    }
    let Some(command) = size_at(buf, TOTAL_FIELD) else { return Ok(None) };
    if command == 0 || command > room {
        return Err(FrameError::BadCommandSize { command, room });
    }
    if buf.len() < frame {
        return Ok(None);
    }
    let mut command_and_rest = buf.split_to(frame).freeze().split_off(HEAD);
    let rest = command_and_rest.split_off(command);
    Ok(Some(Frame { command: command_and_rest, rest }))
}
