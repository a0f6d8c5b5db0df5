//! Messages inside a payload: the requests to state tables, and the greetings of relays.
//!
//! Release 0.3 reads these only as JSON. A receiver recognises the encoding by the first byte, and answers in the same one.

use crate::protobuf;
use bytes::Bytes;
use geminga_common::metadata::cluster_level::Level;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The keys of this field are control characters, with which no JSON text starts.
const FIELD: u32 = 2;
const GREETING_BYTES_MAX: usize = 1 << 20;

/// The encoding of a message inside a payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    /// Below [`Level::BINARY_CALLS`].
    Json,
    /// From that level on.
    Protobuf,
}

impl Encoding {
    /// The encoding that all brokers read. `has_level` tests the cluster's level.
    pub fn for_level(has_level: impl FnOnce(Level) -> bool) -> Self {
        if has_level(Level::BINARY_CALLS) { Self::Protobuf } else { Self::Json }
    }

    /// The encoding of a received message.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        if bytes.first().is_some_and(|key| u32::from(key >> 3) == FIELD) {
            Self::Protobuf
        } else {
            Self::Json
        }
    }

    /// Encodes a message.
    pub fn encode(self, message: &impl Serialize) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Json => serde_json::to_writer(&mut out, message).expect("messages have only text keys"),
            Self::Protobuf => protobuf::encode(FIELD, message, &mut out),
        }
        out.into()
    }

    /// Decodes a message in either encoding.
    #[must_use]
    pub fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Option<T> {
        match Self::of(bytes) {
            Self::Json => serde_json::from_slice(bytes).ok(),
            Self::Protobuf => protobuf::decode(FIELD, &mut bytes),
        }
    }

    /// Starts a relayed connection with a length (4 bytes, big-endian) and a message.
    pub async fn greet(
        self,
        stream: &mut (impl AsyncWrite + Unpin),
        greeting: &impl Serialize,
    ) -> io::Result<()> {
        let bytes = self.encode(greeting);
        stream.write_all(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()).await?;
        stream.flush().await
    }
}

/// Reads the message of [`Encoding::greet`].
pub async fn read_greeting<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> Option<T> {
    let length = stream.read_u32().await.ok()? as usize;
    if length > GREETING_BYTES_MAX {
        return None;
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await.ok()?;
    Encoding::decode(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: T) {
        for encoding in [Encoding::Json, Encoding::Protobuf] {
            let bytes = encoding.encode(&value);
            assert_eq!(Encoding::of(&bytes), encoding);
            assert_eq!(Encoding::decode(&bytes).as_ref(), Some(&value));
        }
    }

    #[test]
    fn the_encoding_of_every_kind_of_value_is_recognised() {
        check(());
        check(false);
        check(-1.5);
        check(None::<u8>);
        check(Vec::<u8>::new());
        check(Err::<(), _>(String::new()));
    }
}
