//! Parses the header of a request, and checks its lengths against the layout of its API.

use crate::apis::{self, Api};
use crate::wire::lengths::Scanner;
use crate::wire::{ResponseHeader, WireError};
use bytes::{Buf as _, Bytes};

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
        let key = head.get_i16();
        let version = head.get_i16();
        let correlation_id = head.get_i32();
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
