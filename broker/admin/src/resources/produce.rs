//! HTTP produce: publishes the messages of one request, and answers when each is durable or has failed.

use super::produce_encoding::{encode, encode_records, parse_schema};
use crate::request::{Request, number};
use crate::response::{Json, RestError, RestResult};
use crate::route::{POST, Route};
use crate::state::Rest;
use geminga_api::produce::{ProduceResponse, PublishResult};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_catalog::reserved::REDRIVE_PRODUCER;
use geminga_broker_schema::{SchemaData, SchemaVersion};
use geminga_broker_websocket::Failure;
use geminga_broker_websocket::gateway::{MessageId, PENDING_MAX, Publisher, PublisherOptions};
use geminga_broker_websocket::producer_message::ProducerMessage;
use geminga_common::names::TopicName;
use schemars::JsonSchema;
use serde::Deserialize;

/// Pulsar's error code of a message that was not confirmed.
const SEND_FAILED: u8 = 2;
/// The longest name of a producer, in bytes.
const NAME_MAX: usize = 1000;

pub(crate) fn routes() -> Vec<Route> {
    let path = "/topics/{domain:persistent|non-persistent}/{tenant}/{namespace}/{topic}";
    let route = |path: &str, summary: &str| {
        let permission = Permission::Topic(TopicOperation::Produce);
        Route::new(POST, path, permission, produce)
            .body::<ProduceRequest>()
            .not_idempotent()
            .unaudited()
            .doc(summary)
    };
    vec![
        route(path, "Publish messages"),
        route(&format!("{path}/partitions/{{partition}}"), "Publish messages to one partition"),
    ]
}

/// The messages to publish, and their schema.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ProduceRequest {
    messages: Vec<ProducerMessage>,
    producer_name: Option<String>,
    /// A stored version of the topic's schema. -1 selects `valueSchema`.
    schema_version: Option<i64>,
    /// The schema as JSON text. The default is the string schema.
    value_schema: Option<String>,
    /// Geminga extension: encode each payload from JSON as a Kafka serializer would, with the latest version of the
    /// Schema Registry's subject `TOPIC-value`.
    use_subject: bool,
    /// Not supported.
    key_schema: Option<String>,
}

/// The topic, or the partition that the path names.
fn target(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<TopicName> {
    if !req.has_param("partition") {
        return Ok(topic.clone());
    }
    let index: u32 = number(req.param("partition"))?;
    if topic.partition_index().is_some() {
        return Err(RestError::bad_request("the path names a partition twice"));
    }
    match rest.namespaces.partition_count(topic) {
        Some(count) if index < count => Ok(topic.partition(index)),
        _ => Err(RestError::not_found(format!("Topic {topic} has no partition {index}"))),
    }
}

async fn schema(rest: &Rest, topic: &TopicName, request: &ProduceRequest) -> RestResult<Option<SchemaData>> {
    if request.key_schema.as_deref().is_some_and(|schema| !schema.is_empty()) {
        return Err(RestError::not_implemented("key schemas in HTTP produce"));
    }
    if request.use_subject {
        let has_other = request.value_schema.is_some() || request.schema_version.is_some_and(|it| it >= 0);
        let refusal = || RestError::bad_request("pass either useSubject, or schemaVersion or valueSchema");
        return if has_other { Err(refusal()) } else { Ok(None) };
    }
    let Some(version) = request.schema_version.and_then(|version| u64::try_from(version).ok()) else {
        return parse_schema(request.value_schema.as_deref());
    };
    let stored = rest.session.schema(topic, Some(SchemaVersion(version))).await;
    let stored = stored.map_err(|error| Failure::of(topic, error))??;
    let missing = || RestError::not_found(format!("Topic {topic} has no schema of version {version}"));
    Ok(Some(stored.ok_or_else(missing)?.schema))
}

async fn produce(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Json<ProduceResponse>> {
    let topic = target(rest, req, topic)?;
    let gateway = rest.gateway(req);
    let mut request: ProduceRequest = req.body_as()?.unwrap_or_default();
    if !(1..=PENDING_MAX).contains(&request.messages.len()) {
        return Err(RestError::bad_request(format!("the request must have 1 to {PENDING_MAX} messages")));
    }
    let name = request.producer_name.clone().filter(|name| !name.is_empty());
    if name.as_ref().is_some_and(|name| name.len() > NAME_MAX) {
        return Err(RestError::bad_request(format!("producerName exceeds the limit of {NAME_MAX} bytes")));
    }
    let schema = schema(rest, &topic, &request).await?;
    let texts =
        request.messages.iter_mut().filter(|it| !it.null_value).map_while(|it| it.payload.take()).collect();
    let values = match request.use_subject {
        true => encode_records(&rest.schema_history(&topic), &topic, texts).await?,
        false => encode(&rest.schemas, &topic, schema.as_ref(), texts).await?,
    };
    let mut values = values.into_iter();
    let now_ms = rest.clock.wall_ms();
    let first_has_id = request.messages[0].sequence_id.is_some();
    // Check all messages first, so that an invalid request changes nothing.
    let mut messages = Vec::new();
    let mut contexts = Vec::new();
    for (index, mut message) in request.messages.into_iter().enumerate() {
        let invalid = |reason| RestError::bad_request(format!("message {index} is invalid: {reason}"));

        contexts.push(message.context.take());
        let payload = if message.null_value {
            message.payload.take().map(|text| Ok(text.into()))
        } else {
            values.next()
        };
        let payload = payload.ok_or_else(|| invalid("it has no payload".to_owned()))?;
        let message = payload.and_then(|payload| message.with_payload(payload, now_ms));
        messages.push(message.map_err(invalid)?);
        Publisher::check_size(&gateway, &messages[index])?;
    }
    // Only sequence ids from the client need the exact name. Otherwise requests need not wait for each other.
    let has_ids = messages.iter().any(|message| message.metadata.sequence_id != 0);
    if has_ids && (!first_has_id || messages[1..].iter().any(|message| message.metadata.sequence_id == 0)) {
        return Err(RestError::bad_request("give all messages of a request a rising sequenceId, or none"));
    }
    let name = name.map(|name| if has_ids { name } else { format!("{name}-{:x}", gateway.id) });
    if name.as_ref().is_some_and(|name| name.starts_with(REDRIVE_PRODUCER)) {
        return Err(RestError::bad_request(format!("producerName may not start with {REDRIVE_PRODUCER}")));
    }
    let options = PublisherOptions {
        name,
        waits_for_name: true,
        schema,
        round_robin: !has_ids,
        has_sequence_ids: has_ids,
        ..Default::default()
    };
    let mut publisher = Publisher::open(gateway, topic, options).await?;
    let schema_version = publisher.schema_version.map_or(-1, |version| version as i64);
    let mut results = publisher.send_all(messages, None).await;
    results.resize_with(contexts.len(), || {
        Err(Failure::temporary("not sent, because an earlier message failed"))
    });
    publisher.close().await;
    let answer = |(result, context): (Result<MessageId, Failure>, _)| PublishResult {
        message_id: result.as_ref().ok().map(ToString::to_string),
        error_code: if result.is_ok() { 0 } else { SEND_FAILED },
        error_msg: result.err().map(|failure| failure.reason),
        context,
        schema_version,
    };
    let message_publish_results = results.into_iter().zip(contexts).map(answer).collect();
    Ok(Json(ProduceResponse { message_publish_results, schema_version }))
}
