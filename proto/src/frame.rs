//! Splits a connection's byte stream into frames: `[total u32be][command size u32be][command][rest]`.
//!
//! A [`Frame`] shares the read buffer's memory, so nothing is copied. Sizes from the peer are checked against
//! [`FrameLimits`] before they are used for any allocation. The protocol has no marker for resynchronising,
//! so the connection must be closed after an error.

use bytes::{Bytes, BytesMut};

/// The maximum message size in bytes that the broker announces to clients, unless another is configured.
pub const DEFAULT_MAX_MESSAGE_SIZE: usize = 5 * 1024 * 1024;

/// Bytes allowed in a frame beyond the maximum message size, for the command, metadata and size fields.
pub const FRAME_PADDING: usize = 10 * 1024;

/// Bytes of the length field that opens a frame.
const TOTAL_FIELD: usize = 4;
/// Length in bytes of the two fields that open a frame: the total size and the command size.
const HEAD: usize = 8;

/// The size limit on the frames that a peer may send.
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
        /// The value of the frame's total size field.
        total: usize,
    },
    /// The frame is larger than the limit.
    #[error("frame of {frame} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Size of the whole frame in bytes.
        frame: usize,
        /// The maximum frame size in bytes.
        limit: usize,
    },
    /// The command is empty or reaches past the end of its frame.
    #[error("command of {command} bytes is empty or exceeds the {room} bytes left in its frame")]
    BadCommandSize {
        /// The value of the frame's command size field.
        command: usize,
        /// The bytes of the frame that follow the command size field.
        room: usize,
    },
    /// The message that follows the command in a SEND or MESSAGE frame is truncated.
    #[error("message ends inside its {field}: {needed} bytes needed, {found} available")]
    PayloadTruncated {
        /// The name of the field in which the message ends.
        field: &'static str,
        /// The size of the truncated field in bytes.
        needed: usize,
        /// How many bytes of the truncated field are present.
        found: usize,
    },
    /// The checksum does not match the bytes it covers.
    #[error("checksum mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    ChecksumMismatch {
        /// Checksum carried by the message.
        stored: u32,
        /// The checksum computed from the message's bytes.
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
    // The total size must at least cover the command size field. That field's value is checked below.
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
