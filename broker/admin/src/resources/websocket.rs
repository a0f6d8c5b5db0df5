//! The routes of the WebSocket API, which `geminga_broker_websocket` serves.

use crate::credentials;
use crate::request::Request;
use crate::response::{HttpResponse, Reply, ResponseSpec, RestResult, empty_response};
use crate::route::{ANY, GET, Route};
use crate::state::Rest;
use axum::http::{HeaderValue, StatusCode, header};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_websocket::{Handshake, options};
use geminga_common::names::TopicName;

const PRODUCE: Permission = Permission::Topic(TopicOperation::Produce);
const CONSUME: Permission = Permission::Topic(TopicOperation::Consume);

pub(crate) fn routes() -> Vec<Route> {
    let at = |kind| {
        format!("/ws/v2/{kind}/{{domain:persistent|non-persistent}}/{{tenant}}/{{namespace}}/{{topic}}")
    };
    vec![
        Route::new(GET, at("producer"), PRODUCE, producer)
            .query(options::PRODUCER)
            .doc("Open a WebSocket producer"),
        Route::new(GET, at("consumer") + "/{subscription}", CONSUME, consumer)
            .query(options::CONSUMER)
            .doc("Open a WebSocket consumer"),
        Route::new(GET, at("reader"), CONSUME, reader).query(options::READER).doc("Open a WebSocket reader"),
        Route::unsupported::<()>(ANY, "/ws/*", Permission::Authenticated, "this WebSocket path"),
    ]
}

/// A 101 response, with the value of `Sec-WebSocket-Accept`.
struct Upgraded(String);

impl Reply for Upgraded {
    fn into_response(self) -> RestResult<HttpResponse> {
        let mut response = empty_response(StatusCode::SWITCHING_PROTOCOLS);
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.extend(HeaderValue::try_from(self.0).map(|key| (header::SEC_WEBSOCKET_ACCEPT, key)));
        Ok(response)
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![ResponseSpec::empty(StatusCode::SWITCHING_PROTOCOLS, "The connection is now a WebSocket.")]
    }
}

fn handshake<'a>(rest: &Rest, req: &'a Request, topic: &'a TopicName) -> Handshake<'a> {
    let login = req.connection().map(|connection| credentials::of_request(req, connection));
    let upgrade = req.extensions.get().cloned().zip(login);
    Handshake { gateway: rest.gateway(req), topic, query: &req.query, headers: &req.headers, upgrade }
}

async fn producer(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Upgraded> {
    Ok(Upgraded(handshake(rest, req, topic).producer().await?))
}

async fn consumer(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Upgraded> {
    Ok(Upgraded(handshake(rest, req, topic).consumer(Some(req.subscription()?)).await?))
}

async fn reader(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Upgraded> {
    Ok(Upgraded(handshake(rest, req, topic).consumer(None).await?))
}
