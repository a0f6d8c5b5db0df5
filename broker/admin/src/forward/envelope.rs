//! Admin requests and responses on the link between brokers.

use super::Call;
use crate::header_case::HeaderSpellings;
use crate::response::{HttpResponse, Retry, Verbatim};
use axum::body::Body;
use axum::http::{Request, Response, header};
use bytes::Bytes;
use geminga_broker_rpc::{self as rpc, Kind, Service, encode_answer};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

#[derive(Serialize, Deserialize)]
pub(crate) struct RequestHead {
    method: String,
    target: String,
    content_type: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ResponseHead {
    status: u16,
    retry: Retry,
    /// The values are bytes, because a message's key need not be UTF-8.
    headers: Vec<(String, Vec<u8>)>,
    spellings: Option<Vec<Cow<'static, str>>>,
    verbatim: bool,
}

impl rpc::Call for RequestHead {
    const KIND: Kind = Kind::Admin;

    fn service(&self) -> Service {
        Service::Admin
    }
}

impl RequestHead {
    pub(super) fn of(call: &Call) -> Self {
        let target = call.target.clone();
        let content_type = call.content_type.clone();
        Self { method: call.method.to_string(), target, content_type }
    }

    pub(crate) fn into_request(self, body: Bytes) -> Option<Request<Body>> {
        let request = Request::builder().method(&*self.method).uri(self.target);
        request.header(header::CONTENT_TYPE, self.content_type).body(body.into()).ok()
    }
}

/// Returns `None` if the body cannot be read.
pub(crate) async fn encode_response(response: HttpResponse, retry: Retry) -> Option<Bytes> {
    let (mut parts, body) = response.into_parts();
    let head = ResponseHead {
        status: parts.status.as_u16(),
        retry,
        headers: parts
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), value.as_bytes().into()))
            .collect(),
        spellings: parts.extensions.remove().map(|HeaderSpellings(names)| names),
        verbatim: parts.extensions.get::<Verbatim>().is_some(),
    };
    Some(encode_answer(&head, &axum::body::to_bytes(body, usize::MAX).await.ok()?))
}

pub(super) fn decode_response((head, body): (ResponseHead, Bytes)) -> Option<(Response<Bytes>, Retry)> {
    let mut response = Response::builder().status(head.status);
    for (name, value) in head.headers {
        response = response.header(name, value);
    }
    if let Some(names) = head.spellings {
        response = response.extension(HeaderSpellings(names));
    }
    if head.verbatim {
        response = response.extension(Verbatim);
    }
    Some((response.body(body).ok()?, head.retry))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use geminga_broker_rpc::decode_call;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_response_round_trips_and_other_bytes_are_refused(
            key in proptest::collection::vec(128u8.., 0..9), body: Vec<u8>,
        ) {
            let response = Response::builder().status(202).header("x-key", key.clone()).extension(Verbatim);
            let response = response.extension(HeaderSpellings(vec!["X-KEY".into()])).body(body.clone().into());
            let encoded = block_on(encode_response(response.unwrap(), Retry::Always)).unwrap();
            let (decoded, retry) = decode_response(decode_call(encoded).unwrap()).unwrap();
            prop_assert_eq!((decoded.status().as_u16(), retry), (202, Retry::Always));
            prop_assert_eq!((decoded.headers()["x-key"].as_bytes(), &decoded.body()[..]), (&key[..], &body[..]));
            prop_assert!(decoded.extensions().get::<HeaderSpellings>().unwrap().0 == ["X-KEY"]);
            prop_assert!(decoded.extensions().get::<Verbatim>().is_some());
            prop_assert!(decode_call(body.into()).and_then(decode_response).is_none());
        }
    }
}
