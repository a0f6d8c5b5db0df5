//! Typed responses, and the mapping of errors to status codes.

use super::api::{ApiError, PartialPosition};
use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};
use geminga_api::registry::RegistryError;
use geminga_api::{ErrorBody, MessageId};
use geminga_broker_auth::AuthError;
use geminga_broker_catalog::{NamespaceError, ResolveError};
use geminga_broker_cluster::ownership::Member;
use geminga_broker_rules::transaction::TransactionError;
use geminga_broker_schema::SchemaError;
use geminga_broker_websocket::Failure;
use geminga_common::error::Coded as _;
use geminga_common::metadata::MetaError;
use geminga_common::names::NameError;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The result of a handler.
pub(super) type RestResult<T = NoContent> = Result<T, RestError>;
pub(super) type HttpResponse = Response<Body>;

/// Generates the JSON schema of a body.
pub(crate) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

const JSON: &str = "application/json";

/// An error response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RestError {
    /// Status code.
    pub status: StatusCode,
    /// The error message for a person to read, sent as `reason` in the response body.
    pub reason: String,
    /// The broker to ask instead; the path stays the same.
    pub redirect_to: Option<Box<Member>>,
    /// Whether this broker may run the request again before it answers.
    pub retry: Retry,
    /// Set for the Schema Registry API, whose errors have this code and another body.
    pub registry_code: Option<u32>,
}

/// Whether a request that has failed may be run again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Retry {
    Never,
    /// The topic was moving, and the request may have had its effect.
    IfIdempotent,
    /// The request has had no effect.
    Always,
}

impl RestError {
    /// An error with the body `{"reason":…}`.
    #[must_use]
    pub(crate) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self { status, reason: reason.into(), redirect_to: None, retry: Retry::Never, registry_code: None }
    }

    pub(super) fn unavailable(retry: Retry, reason: impl Into<String>) -> Self {
        Self { retry, ..Self::new(StatusCode::SERVICE_UNAVAILABLE, reason) }
    }

    pub(super) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    /// A 400 response with its error code.
    pub(super) fn invalid(reason: impl std::fmt::Display) -> Self {
        Self::bad_request(format!("{}: {reason}", geminga_common::error::Code::BAD_REQUEST))
    }

    pub(super) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason)
    }

    pub(super) fn not_allowed(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, reason)
    }

    pub(super) fn unknown_path() -> Self {
        Self::not_found("Not Found")
    }

    pub(super) fn wrong_method() -> Self {
        Self::not_allowed("Method Not Allowed")
    }

    pub(super) fn conflict(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, reason)
    }

    pub(super) fn precondition(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::PRECONDITION_FAILED, reason)
    }

    pub(super) fn not_implemented(what: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, format!("not supported: {what}"))
    }

    /// Converts a metadata store error to an error response that includes its `GM-` error code.
    fn metadata(error: &MetaError) -> Self {
        let status = match error {
            MetaError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, format!("{}: {error}", error.code()))
    }

    /// Whether the broker is at fault, so that the error should be logged.
    pub(super) fn is_failure(&self) -> bool {
        self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let body = match self.registry_code {
            Some(error_code) => json!(RegistryError { error_code, message: self.reason }),
            None => json!(ErrorBody { reason: self.reason }),
        };
        with_type(self.status, JSON, body.to_string())
    }
}

impl From<Failure> for RestError {
    fn from(failure: Failure) -> Self {
        Self::new(failure.status(), failure.reason)
    }
}

impl From<AuthError> for RestError {
    fn from(error: AuthError) -> Self {
        let status = match error {
            AuthError::Refused(_) => StatusCode::UNAUTHORIZED,
            AuthError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

pub(super) fn with_type(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Body>,
) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(super) fn empty_response(status: StatusCode) -> HttpResponse {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// The OpenAPI description of one successful response.
pub(super) struct ResponseSpec {
    pub(super) status: StatusCode,
    pub(super) description: &'static str,
    /// The media type and schema of the body.
    pub(super) content: Option<(&'static str, SchemaFn)>,
}

impl ResponseSpec {
    pub(super) fn empty(status: StatusCode, description: &'static str) -> Self {
        Self { status, description, content: None }
    }

    pub(super) fn ok(description: &'static str, media_type: &'static str, schema: SchemaFn) -> Self {
        Self { status: StatusCode::OK, description, content: Some((media_type, schema)) }
    }
}

/// The successful result of a handler. The type determines both the response and its OpenAPI description.
pub(super) trait Reply: Send + 'static {
    fn into_response(self) -> RestResult<HttpResponse>;

    fn responses() -> Vec<ResponseSpec>;
}

/// A JSON body, with status 200 unless another is given.
pub(super) struct Json<T, const STATUS: u16 = 200>(pub(super) T);

fn json_response(status: u16, body: serde_json::Result<Vec<u8>>) -> RestResult<HttpResponse> {
    let body = body.map_err(|error| RestError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(with_type(StatusCode::from_u16(status).unwrap_or_default(), JSON, body))
}

fn json_specs(status: u16, schema: SchemaFn) -> Vec<ResponseSpec> {
    let status = StatusCode::from_u16(status).unwrap_or_default();
    vec![ResponseSpec { status, ..ResponseSpec::ok("Success.", JSON, schema) }]
}

impl<T: Serialize + JsonSchema + Send + 'static, const STATUS: u16> Reply for Json<T, STATUS> {
    fn into_response(self) -> RestResult<HttpResponse> {
        json_response(STATUS, serde_json::to_vec(&self.0))
    }

    fn responses() -> Vec<ResponseSpec> {
        json_specs(STATUS, SchemaGenerator::subschema_for::<T>)
    }
}

/// 200 with a JSON body whose keys are sorted at every level.
pub(super) struct SortedJson<T>(pub(super) T);

impl<T: Serialize + JsonSchema + Send + 'static> Reply for SortedJson<T> {
    fn into_response(self) -> RestResult<HttpResponse> {
        let sorted = serde_json::to_value(&self.0)
            .map_err(|error| RestError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        Ok(with_type(StatusCode::OK, JSON, sorted.to_string()))
    }

    fn responses() -> Vec<ResponseSpec> {
        Json::<T>::responses()
    }
}

/// 200 with unquoted text, which Pulsar labels as JSON.
pub(super) struct Text(pub(super) String);

impl Reply for Text {
    fn into_response(self) -> RestResult<HttpResponse> {
        Ok(with_type(StatusCode::OK, JSON, self.0))
    }

    fn responses() -> Vec<ResponseSpec> {
        let description = "Unquoted text. As in Pulsar, its Content-Type header says application/json.";
        vec![ResponseSpec::ok(description, "text/plain", SchemaGenerator::subschema_for::<String>)]
    }
}

/// A 204 No Content response.
pub(super) struct NoContent;

impl Reply for NoContent {
    fn into_response(self) -> RestResult<HttpResponse> {
        Ok(empty_response(StatusCode::NO_CONTENT))
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![ResponseSpec::empty(StatusCode::NO_CONTENT, "Success.")]
    }
}

/// 200 without a body.
pub(super) struct EmptyOk;

impl Reply for EmptyOk {
    fn into_response(self) -> RestResult<HttpResponse> {
        Ok(empty_response(StatusCode::OK))
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![ResponseSpec::empty(StatusCode::OK, "Success, without a body.")]
    }
}

/// A value that may be unset. `None` is 200 without a body, as in Pulsar.
impl<R: Reply> Reply for Option<R> {
    fn into_response(self) -> RestResult<HttpResponse> {
        self.map_or_else(|| EmptyOk.into_response(), R::into_response)
    }

    fn responses() -> Vec<ResponseSpec> {
        let description = "The value, or an empty body if it is not set.";
        R::responses().into_iter().map(|spec| ResponseSpec { description, ..spec }).collect()
    }
}

/// One of two replies with different statuses, for handlers that serve several of Pulsar's routes.
pub(super) enum Either<A, B> {
    Left(A),
    Right(B),
}

impl<A: Reply, B: Reply> Reply for Either<A, B> {
    fn into_response(self) -> RestResult<HttpResponse> {
        match self {
            Self::Left(reply) => reply.into_response(),
            Self::Right(reply) => reply.into_response(),
        }
    }

    fn responses() -> Vec<ResponseSpec> {
        A::responses().into_iter().chain(B::responses()).collect()
    }
}

/// A JSON object that is already encoded.
pub(super) struct RawJson(pub(super) axum::body::Bytes);

impl Reply for RawJson {
    fn into_response(self) -> RestResult<HttpResponse> {
        Ok(with_type(StatusCode::OK, JSON, self.0))
    }

    fn responses() -> Vec<ResponseSpec> {
        Json::<serde_json::Value>::responses()
    }
}

/// A stored message: the payload as the body, the metadata as headers.
pub(super) struct Payload(pub(super) HttpResponse);

/// A response extension that turns off compression. Clients parse a payload by its headers and length.
#[derive(Clone)]
pub(super) struct Verbatim;

impl Reply for Payload {
    fn into_response(mut self) -> RestResult<HttpResponse> {
        self.0.extensions_mut().insert(Verbatim);
        Ok(self.0)
    }

    fn responses() -> Vec<ResponseSpec> {
        let description = "The payload bytes, with the metadata in X-Pulsar-* headers. As in Pulsar, the \
            Content-Type header says application/json.";
        let bytes: SchemaFn = |_| json_schema!({ "type": "string", "format": "binary" });
        vec![ResponseSpec::ok(description, "application/octet-stream", bytes)]
    }
}

/// A file, or the answer of a function worker, which is sent while it is read.
pub(super) struct Streamed(pub(super) HttpResponse);

impl Reply for Streamed {
    fn into_response(self) -> RestResult<HttpResponse> {
        Payload(self.0).into_response()
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![ResponseSpec::ok("As in Pulsar.", "*/*", |_| json_schema!({}))]
    }
}

/// The result type of a handler that always fails.
pub(super) enum Refused {}

impl Reply for Refused {
    fn into_response(self) -> RestResult<HttpResponse> {
        match self {}
    }

    fn responses() -> Vec<ResponseSpec> {
        Vec::new()
    }
}

/// A JSON list of names.
pub(super) fn names<T: ToString>(names: impl IntoIterator<Item = T>) -> Json<Vec<String>> {
    Json(names.into_iter().map(|name| name.to_string()).collect())
}

pub(super) fn message_id(position: PartialPosition) -> MessageId {
    let number = |n: Option<u64>| n.and_then(|n| i64::try_from(n).ok()).unwrap_or(-1);
    MessageId::of_entry(number(position.ledger.map(|l| l.0)), number(position.entry.map(|e| e.0)))
}

impl From<ApiError> for RestError {
    fn from(error: ApiError) -> Self {
        let status = match &error {
            ApiError::TopicNotFound(_)
            | ApiError::SubscriptionNotFound { .. }
            | ApiError::MessageNotFound(_) => StatusCode::NOT_FOUND,
            ApiError::Conflict(_) | ApiError::NothingToDo(_) | ApiError::TenantLimit(_) => {
                StatusCode::CONFLICT
            }
            ApiError::Busy(_) | ApiError::Precondition(_) => StatusCode::PRECONDITION_FAILED,
            ApiError::Invalid(_) => StatusCode::BAD_REQUEST,
            ApiError::Forbidden(_) => StatusCode::FORBIDDEN,
            ApiError::NotAllowed(_) => StatusCode::METHOD_NOT_ALLOWED,
            ApiError::NotSupported(_) => StatusCode::NOT_IMPLEMENTED,
            ApiError::NotOwner(_) => StatusCode::TEMPORARY_REDIRECT,
            ApiError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            ApiError::Moving(reason) => return Self::unavailable(Retry::IfIdempotent, reason),
            ApiError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            ApiError::Internal(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let reason = error.to_string();
        let redirect_to = match error {
            ApiError::NotOwner(owner) => Some(owner),
            _ => None,
        };
        Self { redirect_to, ..Self::new(status, reason) }
    }
}

impl From<TransactionError> for RestError {
    fn from(error: TransactionError) -> Self {
        use TransactionError::*;
        let status = match error {
            NoCoordinator(_) | NotFound(_) | Missing(_) => StatusCode::NOT_FOUND,
            Decided(..) | Conflict(_) => StatusCode::CONFLICT,
            NotAllowed(_) => StatusCode::PRECONDITION_FAILED,
            Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

impl From<NamespaceError> for RestError {
    fn from(error: NamespaceError) -> Self {
        use NamespaceError as E;
        let status = match &error {
            E::TenantNotFound(_)
            | E::NamespaceNotFound(_)
            | E::ResourceGroupNotFound
            | E::Resolve(ResolveError::NotFound(_)) => StatusCode::NOT_FOUND,
            E::TenantExists(_)
            | E::TenantNotEmpty(_)
            | E::NamespaceExists(_)
            | E::NamespaceNotEmpty(_)
            | E::NamespaceDeleting(_)
            | E::TopicDeleting(_)
            | E::TopicExists(_)
            | E::NotPartitioned(_)
            | E::TenantLimit(_)
            | E::Conflict => StatusCode::CONFLICT,
            E::RoleTooExpensive(_) => StatusCode::BAD_REQUEST,
            E::PartitionsFewer { .. } => StatusCode::UNPROCESSABLE_ENTITY,
            E::PartitionCount(_) => StatusCode::NOT_ACCEPTABLE,
            E::PartitionOfPartition(_) | E::TooManyTopics(_) | E::Resolve(_) => {
                StatusCode::PRECONDITION_FAILED
            }
            E::Refused(_) => StatusCode::PRECONDITION_FAILED,
            E::Sweep(_) => StatusCode::SERVICE_UNAVAILABLE,
            E::Decode(_) => StatusCode::INTERNAL_SERVER_ERROR,
            E::Metadata(error) => return Self::metadata(error),
        };
        Self::new(status, error.to_string())
    }
}

impl From<SchemaError> for RestError {
    fn from(error: SchemaError) -> Self {
        let status = match &error {
            SchemaError::NotFound => StatusCode::NOT_FOUND,
            // Pulsar also answers 409 for these errors, but with an HTML page instead of a JSON body.
            SchemaError::Incompatible(_) | SchemaError::Conflict => StatusCode::CONFLICT,
            SchemaError::Invalid(..)
            | SchemaError::TooLarge(_)
            | SchemaError::TooComplex
            | SchemaError::UnknownType(_) => StatusCode::UNPROCESSABLE_ENTITY,
            SchemaError::Interrupted => StatusCode::SERVICE_UNAVAILABLE,
            SchemaError::TenantLimit(_) => StatusCode::CONFLICT,
            SchemaError::TooManyVersions | SchemaError::NotCopied(_) => StatusCode::PRECONDITION_FAILED,
            SchemaError::Decode(_) => StatusCode::INTERNAL_SERVER_ERROR,
            SchemaError::Metadata(error) => return Self::metadata(error),
        };
        Self::new(status, error.to_string())
    }
}

impl From<NameError> for RestError {
    fn from(error: NameError) -> Self {
        Self::precondition(match error {
            NameError::EmptyTenant => "Tenant name is not valid".to_owned(),
            NameError::ForbiddenCharacter(..)
            | NameError::PathStep(_)
            | NameError::EmptyNamespace
            | NameError::EntityTooLong(_) => format!("Namespace name is not valid: {error}"),
            other => format!("Topic name is not valid: {other}"),
        })
    }
}
