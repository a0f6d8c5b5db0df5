//! The entry point for the fuzz target.

use crate::packet::{Decoder, UncheckedConnect, Version, packet_size};
use crate::wire::Deframer;
use bytes::BytesMut;

/// Parses bytes as a stored entry, as WebSocket frames, and as the packets of a client of each version.
pub fn run(mut bytes: &[u8]) {
    crate::format::fuzz(bytes);
    let _may_fail = Deframer::default().feed(&mut bytes.to_vec(), &mut BytesMut::new(), drop);
    let mut decoders = [Version::V3, Version::V5].map(|version| Decoder::new(version, "fuzz"));
    while let Ok(Some(size)) = packet_size(bytes)
        && let Some(packet) = bytes.split_off(..size)
    {
        let _may_fail = UncheckedConnect::decode(packet.into()).and_then(UncheckedConnect::check);
        for decoder in &mut decoders {
            let _may_fail = decoder.decode(packet.into(), 0);
        }
    }
}
