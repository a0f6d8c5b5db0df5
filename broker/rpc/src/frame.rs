//! Frames: a length of 4 bytes, big endian, and then that many bytes.
//!
//! Reading never takes more than one frame from the connection, so a raw stream can follow the last frame.

use bytes::Bytes;
use geminga_common::tls;
use std::io::{Error, ErrorKind, Result};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The largest request or response. It must hold the largest message, which the admin API can return.
pub(crate) const PAYLOAD_MAX: usize = 128 << 20;

/// Reads a frame of at most `max` bytes.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin), max: usize) -> Result<Bytes> {
    let length = stream.read_u32().await?;
    if length as usize > max {
        let reason = match tls::starts_like_tls(&length.to_be_bytes()) {
            true => "the peer uses TLS, but this broker does not".to_owned(),
            false => format!("a frame of {length} bytes exceeds the limit of {max}"),
        };
        return Err(Error::new(ErrorKind::InvalidData, reason));
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame.into())
}

/// Writes and flushes a frame.
pub(crate) async fn write(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> Result<()> {
    if frame.len() > PAYLOAD_MAX {
        return Err(Error::other(format!("{} bytes exceed the link's limit of {PAYLOAD_MAX}", frame.len())));
    }
    let length = (frame.len() as u32).to_be_bytes();
    stream.write_all_buf(&mut bytes::Buf::chain(&length[..], frame)).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_frame_round_trips_unless_it_is_cut_or_too_large(frame: Vec<u8>, rest: Vec<u8>, cut: usize) {
            let mut bytes = Vec::new();
            block_on(write(&mut bytes, &frame)).unwrap();
            prop_assert!(block_on(read(&mut &bytes[..cut % bytes.len()], frame.len())).is_err());
            bytes.extend(&rest);
            prop_assert!(frame.is_empty() || block_on(read(&mut &bytes[..], frame.len() - 1)).is_err());
            let mut input = &bytes[..];
            prop_assert_eq!(block_on(read(&mut input, frame.len())).unwrap(), frame);
            prop_assert_eq!(input, &rest[..]);
        }
    }
}
