//! Parses request headers, and guards the codec against lengths that the frame does not back.

pub(crate) mod layouts;
pub(crate) mod lengths;

pub(crate) use lengths::Layout;

use crate::apis::{self, Api};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};
use lengths::Scanner;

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

/// A request whose lengths have been checked.
pub(crate) struct Request {
    pub(crate) api: &'static Api,
    pub(crate) version: i16,
    pub(crate) client_id: Bytes,
    pub(crate) body: Bytes,
    pub(crate) response_header: ResponseHeader,
}

impl Request {
    /// Parses a frame without its size. Bytes after the last field are ignored, because some clients send them.
    pub(crate) fn parse(frame: Bytes) -> Result<Self, WireError> {
        let (mut head, rest) =
            frame.split_at_checked(8).ok_or(WireError::Length("the header is incomplete"))?;
        let (key, version, correlation_id) = (head.get_i16(), head.get_i16(), head.get_i32());
        let api = apis::find(key).filter(|api| api.versions.contains(&version));
        let api = api.ok_or(WireError::Unsupported { key, version, correlation_id })?;
        let mut scanner = Scanner::new(rest, version, api.key.request_header_version(version) >= 2);
        let client_id = frame.slice_ref(scanner.header().map_err(WireError::Length)?);
        let body = frame.slice_ref(scanner.body(api.layout).map_err(WireError::Length)?);
        let has_tags = api.key.response_header_version(version) >= 1;
        Ok(Self {
            api,
            version,
            client_id,
            body,
            response_header: ResponseHeader { correlation_id, has_tags },
        })
    }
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

/// Decodes the body of a [`Request`]. Other bytes could make the codec allocate without limit.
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
