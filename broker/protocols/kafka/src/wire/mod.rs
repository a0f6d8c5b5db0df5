//! Calls the codec, and guards it against lengths that the frame does not back.

pub(crate) mod layouts;
pub(crate) mod lengths;
pub(crate) mod messages;
mod writer;

pub(crate) use lengths::Layout;
pub(crate) use writer::Writer;

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("API {key} is not supported in version {version}")]
    Unsupported { key: i16, version: i16, correlation_id: i32 },
    #[error("malformed request: {0}")]
    Length(&'static str),
    #[error("malformed request: {0}")]
    Decode(String),
    #[error("cannot encode the response: {0}")]
    Encode(String),
}

#[derive(Clone, Copy)]
pub(crate) struct ResponseHeader {
    pub(crate) correlation_id: i32,
    pub(crate) has_tags: bool,
}

impl ResponseHeader {
    /// The frame size and the header, for a body of this length.
    pub(crate) fn encode(self, body: usize) -> Result<Bytes, WireError> {
        let tags = usize::from(self.has_tags);
        let mut out = Vec::with_capacity(8 + tags);
        out.put_i32(
            i32::try_from(4 + tags + body).map_err(|_| WireError::Encode(format!("it has {body} bytes")))?,
        );
        out.put_i32(self.correlation_id);
        out.put_bytes(0, tags);
        Ok(out.into())
    }
}

/// Decodes the body of a parsed `Request`. Other bytes could make the codec allocate without limit.
pub(crate) fn decode<T: Decodable>(mut body: Bytes, version: i16) -> Result<T, WireError> {
    T::decode(&mut body, version).map_err(|error| WireError::Decode(error.to_string()))
}

pub(crate) fn encode<T: Encodable>(response: &T, version: i16) -> Result<Bytes, WireError> {
    let mut out = BytesMut::with_capacity(128);
    match response.encode(&mut out, version) {
        Ok(()) => Ok(out.freeze()),
        Err(error) => Err(WireError::Encode(format!("{} v{version}: {error}", std::any::type_name::<T>()))),
    }
}
