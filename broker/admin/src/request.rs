//! A parsed request: path segments, query and body. The body is parsed as leniently as Pulsar parses it.
//!
//! Topic names in paths are encoded once, subscription names twice; in both `+` means a space, because Pulsar
//! decodes them as form values.

use super::response::RestError;
use crate::json_size;
use crate::maps::CollectMap as _;
use crate::path_pattern::Pattern;
use crate::query::{Query, QueryKind};
use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, StatusCode, Uri, header};
use futures::TryStreamExt as _;
use geminga_broker_catalog::lenient_json;
use geminga_common::error::Code;
use geminga_common::http::ConnectionInfo;
use geminga_common::low_priority::INLINE_BYTES;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TenantName, TopicName, percent_decode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a request body in bytes. Large enough for a JSON-escaped schema definition.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The same for a client that has not authenticated. Large enough for the console's sign-in form.
const UNAUTHENTICATED_BODY_BYTES_MAX: usize = 16 << 10;
/// How long a client may take to send a request body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The content type of partition metadata with properties.
const PARTITIONED_METADATA: &str = "application/vnd.partitioned-topic-metadata+json";

pub(super) struct Request {
    /// The pattern of the matched route, which names the path parameters. `None` until the request is routed.
    pub(super) pattern: Option<&'static Pattern>,
    pub(super) uri: Uri,
    pub(super) segments: Vec<String>,
    pub(super) trailing_slash: bool,
    pub(super) query: BTreeMap<String, String>,
    pub(super) headers: HeaderMap,
    pub(super) extensions: Extensions,
    body: Bytes,
    body_max: usize,
    /// The unread body of a streamed route, until its handler takes it.
    pub(super) stream: Mutex<Option<Body>>,
}

fn form_decode(text: &str) -> Option<String> {
    percent_decode(&text.replace('+', " "))
}

/// Parses a query, or the body of an HTML form. A name can occur several times.
fn parse_pairs(text: &str) -> Result<Vec<(String, String)>, RestError> {
    let field = |pair: &str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        form_decode(key).zip(form_decode(value))
    };
    let fields: Option<Vec<_>> = text.split('&').filter(|pair| !pair.is_empty()).map(field).collect();
    fields.ok_or_else(|| RestError::bad_request("invalid percent-encoding in the query string"))
}

fn parse_fields(text: &str) -> Result<BTreeMap<String, String>, RestError> {
    Ok(parse_pairs(text)?.into_iter().collect_map())
}

/// Splits a path. Empty segments are dropped, as in Pulsar; the Go client's tests send doubled slashes.
pub(super) fn path_segments(path: &str) -> Vec<String> {
    path.split('/').filter(|segment| !segment.is_empty()).map(str::to_owned).collect()
}

impl Request {
    /// Parses the request's head. The body stays empty until [`Self::read_body`] is called.
    pub(super) fn parse(parts: Parts) -> Result<Self, RestError> {
        let segments = path_segments(parts.uri.path());
        if parts.uri.path().contains("%00") {
            return Err(RestError::bad_request("the path must not contain %00"));
        }
        let trailing_slash = parts.uri.path().ends_with('/');
        let query = parse_fields(parts.uri.query().unwrap_or(""))?;
        Ok(Self {
            pattern: None,
            uri: parts.uri,
            segments,
            trailing_slash,
            query,
            headers: parts.headers,
            extensions: parts.extensions,
            body: Bytes::new(),
            body_max: BODY_BYTES_MAX,
            stream: Mutex::default(),
        })
    }

    /// Lowers the size limit of the body, because the client has not authenticated.
    pub(super) fn limit_unauthenticated_body(&mut self) {
        self.body_max = UNAUTHENTICATED_BODY_BYTES_MAX;
    }

    pub(super) async fn read_body(&mut self, body: Body) -> Result<(), RestError> {
        self.body = read_body(&self.headers, body, self.body_max).await?;
        Ok(())
    }

    /// Reads the body of an HTML form. Its fields replace the query.
    pub(super) async fn read_form(&mut self, body: Body) -> Result<(), RestError> {
        self.query =
            parse_fields(&String::from_utf8_lossy(&read_body(&self.headers, body, self.body_max).await?))?;
        Ok(())
    }

    fn find_param(&self, name: &str) -> Option<&str> {
        self.segments.get(self.pattern?.index_of(name)?).map(String::as_str)
    }

    pub(super) fn has_param(&self, name: &str) -> bool {
        self.find_param(name).is_some()
    }

    /// A path parameter, still percent-encoded. The route's pattern must capture it.
    pub(super) fn param(&self, name: &str) -> &str {
        debug_assert!(self.has_param(name), "the route has no path parameter {name}");
        self.find_param(name).unwrap_or_default()
    }

    pub(super) fn tenant(&self) -> Result<TenantName, RestError> {
        tenant_of(self.param("tenant"))
    }

    pub(super) fn namespace(&self) -> Result<NamespaceName, RestError> {
        namespace_of(self.param("tenant"), self.param("namespace"))
    }

    /// Whether the path names a persistent or a non-persistent topic. Paths that do not say, such as those of
    /// schemas, name persistent topics.
    pub(super) fn domain(&self) -> Result<Domain, RestError> {
        let Some(text) = self.find_param("domain") else { return Ok(Domain::Persistent) };
        Domain::parse(text).map_err(|_| RestError::precondition(format!("unknown topic domain '{text}'")))
    }

    pub(super) fn topic(&self) -> Result<TopicName, RestError> {
        topic_of(self.domain()?, self.namespace()?, self.param("topic"))
    }

    pub(super) fn subscription(&self) -> Result<SubscriptionName, RestError> {
        subscription_of(self.param("subscription"))
    }

    pub(super) fn query(&self, parameter: Query) -> Option<&str> {
        self.query_text(parameter.name)
    }

    /// All values of a query parameter that may be repeated.
    pub(super) fn query_values(&self, parameter: Query) -> Result<Vec<String>, RestError> {
        let pairs = parse_pairs(self.uri.query().unwrap_or(""))?.into_iter();
        Ok(pairs.filter(|(name, _)| name == parameter.name).map(|(_, value)| value).collect())
    }

    pub(super) fn query_text(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    /// A query parameter that is a whole number of at most `max`.
    pub(super) fn number_up_to(&self, parameter: Query, max: usize) -> Result<Option<usize>, RestError> {
        let invalid = || {
            let code = Code::BAD_REQUEST;
            let name = parameter.name;
            RestError::bad_request(format!("{code}: {name} must be a whole number from 0 to {max}"))
        };
        let parse = |text: &str| text.parse().ok().filter(|number| *number <= max).ok_or_else(invalid);
        self.query(parameter).map(parse).transpose()
    }

    /// The client's connection; `None` for a request that another broker has forwarded.
    pub(super) fn connection(&self) -> Option<&Arc<ConnectionInfo>> {
        self.extensions.get()
    }

    /// A boolean query parameter. Any value other than `true` is false.
    pub(super) fn flag(&self, parameter: Query) -> bool {
        let default = matches!(parameter.kind, QueryKind::Flag { default: true });
        self.query(parameter).map_or(default, |text| text.eq_ignore_ascii_case("true"))
    }

    pub(super) fn has_body(&self) -> bool {
        !self.body.is_empty()
    }

    pub(super) fn body(&self) -> &Bytes {
        &self.body
    }

    pub(super) fn content_type(&self) -> &str {
        self.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("")
    }

    pub(super) fn is_partitioned_metadata(&self) -> bool {
        self.content_type().starts_with(PARTITIONED_METADATA)
    }

    /// The body as JSON; `None` when it is empty or `null`.
    pub(super) fn json(&self) -> Result<Option<Value>, RestError> {
        if self.body.is_empty() {
            return Ok(None);
        }
        let kind = self.content_type();
        let json = kind.starts_with("application/json")
            || (kind.starts_with("application/") && kind.contains("+json"));
        if !json {
            return Err(RestError::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "the body must be application/json",
            ));
        }
        let value: Value = serde_json::from_slice(&json_size::check(&self.body)?)
            .map_err(|e| RestError::bad_request(format!("the request body is not valid JSON: {e}")))?;
        Ok(if value.is_null() { None } else { Some(value) })
    }

    /// The body as one name. Pulsar's Java client sends it bare, and other clients as a JSON string.
    pub(super) fn name_in_body(&self) -> Result<String, RestError> {
        let bare = || str::from_utf8(&self.body).ok().map(|text| text.trim().to_owned());
        let name = serde_json::from_slice::<String>(&self.body).ok().or_else(bare);
        let invalid =
            || RestError::precondition("the body must be a name of letters, digits and any of -=:._");
        name.filter(|name| TenantName::parse(name).is_ok()).ok_or_else(invalid)
    }

    /// The body as JSON; 400 when it is empty.
    pub(super) fn json_required(&self) -> Result<Value, RestError> {
        if self.body.is_empty() {
            return Err(RestError::bad_request("The request entity cannot be empty."));
        }
        Ok(self.json()?.unwrap_or(Value::Null))
    }

    /// Like [`Self::json_required`], but also accepts `text/plain`, which clients use for partition counts.
    pub(super) fn json_or_plain_text(&self) -> Result<Value, RestError> {
        if self.content_type().starts_with("text/plain") && !self.body.is_empty() {
            return serde_json::from_slice(&json_size::check(&self.body)?)
                .map_err(|e| RestError::bad_request(format!("the request body is not valid JSON: {e}")));
        }
        self.json_required()
    }

    /// Deserializes the body; `None` when it is empty or `null`.
    pub(super) fn body_as<T: DeserializeOwned>(&self) -> Result<Option<T>, RestError> {
        self.json()?.map(typed).transpose()
    }

    /// The body as an integer.
    pub(super) fn integer(&self) -> Result<i64, RestError> {
        let value = self.json_required()?;
        lenient_json::integer(&value)
            .ok_or_else(|| RestError::bad_request(format!("{value} is not a whole number")))
    }

    /// The body as a string map; empty without a body.
    pub(super) fn properties(&self) -> Result<BTreeMap<String, String>, RestError> {
        Ok(self.body_as()?.unwrap_or_default())
    }
}

/// Deserializes a JSON value, or fails with 400.
pub(super) fn typed<T: DeserializeOwned>(value: Value) -> Result<T, RestError> {
    serde_json::from_value(value)
        .map_err(|error| RestError::bad_request(format!("invalid request body: {error}")))
}

async fn read_body(headers: &HeaderMap, body: Body, max: usize) -> Result<Bytes, RestError> {
    let encoded = headers.get(header::CONTENT_ENCODING).is_some_and(|value| value != "identity");
    if encoded {
        return Err(RestError::bad_request(
            "compressed request bodies are not supported. Send the body without Content-Encoding.",
        ));
    }
    let too_large = || {
        let text = format!("{}: the request body exceeds the limit of {max} bytes", Code::BAD_REQUEST);
        RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    };
    if body.size_hint().lower() > max as u64 {
        return Err(too_large());
    }
    let read = tokio::time::timeout(BODY_TIMEOUT, collect(body, max)).await;
    let late = |_| {
        let text = format!("the request body did not arrive within {} s", BODY_TIMEOUT.as_secs());
        RestError::new(StatusCode::REQUEST_TIMEOUT, text)
    };
    read.map_err(late)?.ok_or_else(too_large)
}

/// `None` if the body is incomplete or too large. Other tasks run between its parts, because copying a megabyte at once
/// would delay their messages.
async fn collect(body: Body, max: usize) -> Option<Bytes> {
    let mut all = Vec::with_capacity(body.size_hint().lower() as usize);
    let mut frames = body.into_data_stream();
    while let Some(frame) = frames.try_next().await.ok()? {
        if all.len() + frame.len() > max {
            return None;
        }
        for part in frame.chunks(INLINE_BYTES) {
            if all.len() >= INLINE_BYTES {
                tokio::task::yield_now().await;
            }
            all.extend_from_slice(part);
        }
    }
    Some(all.into())
}

pub(super) fn tenant_of(text: &str) -> Result<TenantName, RestError> {
    let decoded = percent_decode(text).unwrap_or_default();
    TenantName::parse(&decoded)
        .map_err(|error| RestError::precondition(format!("Tenant name is not valid: {error}")))
}

pub(super) fn namespace_of(tenant: &str, local: &str) -> Result<NamespaceName, RestError> {
    let wrong = |error| RestError::precondition(format!("Namespace name is not valid: {error}"));
    let tenant = percent_decode(tenant).unwrap_or_default();
    let local = percent_decode(local).unwrap_or_default();
    NamespaceName::new(TenantName::parse(&tenant).map_err(wrong)?, &local).map_err(wrong)
}

pub(super) fn topic_of(
    domain: Domain,
    namespace: NamespaceName,
    encoded: &str,
) -> Result<TopicName, RestError> {
    let wrong = || RestError::precondition("Topic name is not valid");
    let local = form_decode(encoded).ok_or_else(wrong)?;
    TopicName::new(domain, namespace, &local)
        .map_err(|error| RestError::precondition(format!("Topic name is not valid: {error}")))
}

pub(super) fn subscription_of(encoded: &str) -> Result<SubscriptionName, RestError> {
    let wrong = || RestError::precondition("Subscription name is not valid");
    let once = percent_decode(encoded).ok_or_else(wrong)?;
    // If the second decoding fails, the name contains a literal `%`, so keep it as it is.
    let twice = form_decode(&once).unwrap_or(once);
    SubscriptionName::parse(&twice).map_err(|_| wrong())
}

/// Parses a number in a path. Other text answers 404, as in Pulsar.
pub(super) fn number<T: std::str::FromStr>(text: &str) -> Result<T, RestError> {
    text.parse().map_err(|_| RestError::not_found(format!("'{text}' is not a number, or is out of range")))
}
