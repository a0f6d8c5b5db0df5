//! The entry point for the fuzz target.

use crate::remoting::frame::{Command, VERSION, frame_size};
use crate::remoting::message::{Sent, from_batch};
use bytes::Bytes;

const BYTES_MAX: usize = 1 << 16;

/// Parses bytes as Remoting frames, and each frame as a message, a batch and a compressed message.
pub fn run(mut bytes: &[u8]) {
    while let Ok(Some(size)) = frame_size(bytes, BYTES_MAX)
        && let Some(Ok(mut command)) =
            bytes.split_off(..size).map(|it| Command::decode(Bytes::copy_from_slice(it)))
    {
        let properties = command.fields.get("i");
        let body = command.body.clone();
        let system_flags = command.fields.get("f").parse().unwrap_or(0);
        let sent =
            Sent { properties, flag: 0, system_flags, born_ms: 0, born_address: "", reconsumed: 0, body };
        let _may_fail = (from_batch(&sent, BYTES_MAX), sent.to_stored(BYTES_MAX));
        let mut frame = bytes::BytesMut::new();
        command.encode_head(&mut frame);
        frame.extend(&command.body);
        // Every frame that is sent has the version of this server.
        command.version = VERSION.into();
        if frame_size(&frame, usize::MAX).is_ok() {
            assert_eq!(Command::decode(frame.into()), Ok(command));
        }
    }
}
