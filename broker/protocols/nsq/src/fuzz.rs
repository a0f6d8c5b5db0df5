//! The entry point for the fuzz target.

use crate::wire::{Codec, Command, Compression, Decoder, Settings};
use bytes::BytesMut;

const MESSAGE_MAX: usize = 4096;

/// Parses bytes as the commands of a client, as the body of `IDENTIFY`, and as compressed streams.
pub fn run(bytes: &[u8]) {
    assert_eq!(commands(bytes, usize::MAX), commands(bytes, 3));
    let _may_fail = Settings::parse(bytes, true);
    for compression in [Compression::Snappy, Compression::Deflate(1)] {
        decompress(compression, bytes);
        let mut codec = Codec::new(compression);
        let mut compressed = Vec::new();
        let (head, tail) = bytes.split_at(bytes.len() / 8);
        assert!([head, tail].iter().all(|part| codec.encode(part, &mut compressed).is_ok()));
        assert!(
            decompress(compression, &compressed) == bytes,
            "{compression:?} changed {} bytes",
            bytes.len()
        );
    }
}

/// The commands up to the first error, when the bytes arrive in reads of this size.
fn commands(bytes: &[u8], read_size: usize) -> Vec<Command> {
    let mut decoder = Decoder::new(MESSAGE_MAX);
    let mut input = BytesMut::new();
    let mut commands = Vec::new();
    for read in bytes.chunks(read_size) {
        input.extend_from_slice(read);
        while let Some(next) = decoder.next(&mut input).transpose() {
            let Ok(command) = next else { return commands };
            commands.push(command);
        }
    }
    commands
}

fn decompress(compression: Compression, bytes: &[u8]) -> BytesMut {
    let mut codec = Codec::new(compression);
    let mut input = BytesMut::new();
    let mut output = BytesMut::new();
    for read in bytes.chunks(100) {
        input.extend_from_slice(read);
        loop {
            match codec.decode(&mut input, &mut output) {
                Ok(true) => {}
                Ok(false) => break,
                Err(_) => return output,
            }
        }
    }
    output
}
