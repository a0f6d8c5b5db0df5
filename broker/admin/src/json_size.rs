//! Limits the memory of a parsed request body.

use crate::response::{RestError, RestResult};
use axum::http::StatusCode;
use geminga_broker_schema::json_size;
use geminga_common::error::Code;
use geminga_common::text;
use std::borrow::Cow;

/// Returns the body as UTF-8, if it may be parsed into a tree of values.
pub(crate) fn check(json: &[u8]) -> RestResult<Cow<'_, [u8]>> {
    let json = text::to_utf8(json)
        .map_err(|error| RestError::bad_request(format!("invalid request body: {error}")))?;
    json_size::check(&json).map_err(|limits| {
        let text = format!("{}: the request body has {limits}. Split it", Code::BAD_REQUEST);
        RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    })?;
    Ok(json)
}
