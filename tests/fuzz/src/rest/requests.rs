//! Builds and sends requests for the operations of an OpenAPI document.

use super::values;
use arbitrary::{Result, Unstructured};
use serde_json::{Value, json};
use std::fmt;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// One method of one path.
#[derive(Clone)]
pub(super) struct Operation {
    method: String,
    path: String,
    spec: Value,
    example: Option<Value>,
}

impl Operation {
    /// The operations that a tenant may call. Those with a body are repeated, so that they are chosen more often.
    pub(super) fn all(document: &str) -> Vec<Self> {
        let document: Value = serde_json::from_str(document).expect("the document is JSON");
        let mut operations = Vec::new();
        for (path, methods) in document["paths"].as_object().expect("the document has paths") {
            for (method, spec) in methods.as_object().expect("a path has methods") {
                if !spec["x-permission"]["kind"].as_str().is_some_and(|kind| kind.starts_with("super")) {
                    let is_write = method == "put" || method == "post";
                    let operation = Self {
                        method: method.to_uppercase(),
                        path: path.clone(),
                        spec: spec.clone(),
                        example: example(path).filter(|_| is_write),
                    };
                    operations.extend(vec![operation; if is_write { 4 } else { 1 }]);
                }
            }
        }
        operations
    }

    pub(super) fn request(&self, input: &mut Unstructured<'_>) -> Result<Request> {
        let mut target = format!("{}?", self.path);
        for parameter in self.spec["parameters"].as_array().into_iter().flatten() {
            let name = parameter["name"].as_str().unwrap_or_default();
            let schema = &parameter["schema"];
            if parameter["in"] == "path" {
                let value = match usual_value(name) {
                    Some(usual) if !values::rarely(input)? => json!(usual),
                    _ => values::of_schema(schema, input)?,
                };
                target = target.replace(&format!("{{{name}}}"), &percent_encoded(&value));
            } else if input.arbitrary()? {
                target += &format!("{name}={}&", percent_encoded(&values::of_schema(schema, input)?));
            }
        }
        Ok(Request { method: self.method.clone(), target, body: self.body(input)? })
    }

    fn body(&self, input: &mut Unstructured<'_>) -> Result<Vec<u8>> {
        let schema = &self.spec["requestBody"]["content"]["application/json"]["schema"];
        let value = match &self.example {
            None if schema.is_null() => return Ok(Vec::new()),
            _ if values::rarely(input)? => return input.arbitrary::<&[u8]>().map(<[u8]>::to_vec),
            Some(example) => values::similar_to(example, input)?,
            None => values::of_schema(schema, input)?,
        };
        Ok(value.to_string().into_bytes())
    }
}

/// The value of a path parameter with which a request reaches its handler.
fn usual_value(parameter: &str) -> Option<&'static str> {
    match parameter {
        "tenant" => Some("public"),
        "namespace" => Some("default"),
        "domain" => Some("persistent"),
        "vhost" => Some("/"),
        "bundle" => Some("0x00000000_0x40000000"),
        _ => None,
    }
}

/// A body for the routes of RabbitMQ and the Schema Registry, for which the document has no schema.
fn example(path: &str) -> Option<Value> {
    let arguments = json!({
        "x-message-ttl": 1, "x-expires": 1000, "x-max-length": 1, "x-max-length-bytes": 1, "x-max-priority": 1,
        "x-dead-letter-exchange": "a", "x-queue-type": "classic",
    });
    let queue =
        json!({ "vhost": "/", "name": "a", "durable": true, "auto_delete": false, "arguments": arguments });
    let exchange = json!({ "vhost": "/", "name": "a", "type": "topic", "durable": true, "arguments": {} });
    let binding = json!({
        "vhost": "/", "source": "a", "destination": "a", "destination_type": "queue", "routing_key": "#",
        "arguments": { "x-match": "any" },
    });
    let policy = json!({
        "vhost": "/", "name": "a", "pattern": "^a", "priority": 1, "apply-to": "all",
        "definition": { "max-age": "1D", "message-ttl": 1, "max-length": 1, "delivery-limit": 1 },
    });
    let user = json!({ "name": "a", "password_hash": "A".repeat(48), "tags": "administrator" });
    let permission = json!({ "vhost": "/", "user": "a", "configure": ".*", "write": ".*", "read": ".*" });
    Some(match path.split('/').skip(1).collect::<Vec<_>>()[..] {
        ["api", .., "publish"] => json!({
            "routing_key": "a", "payload": "YQ==", "payload_encoding": "base64",
            "properties": { "priority": 1, "expiration": "1", "timestamp": 1, "headers": { "x-delay": 1, "CC": ["b"] } },
        }),
        ["api", .., "get"] => {
            json!({ "count": 1, "ackmode": "ack_requeue_true", "encoding": "auto", "truncate": 1 })
        }
        ["api", "queues", ..] => queue,
        ["api", "exchanges", ..] => exchange,
        ["api", "bindings", ..] => binding,
        ["api", "policies", ..] => policy,
        ["api", "users", ..] => user,
        ["api", "permissions", ..] => permission,
        ["api", "vhosts", ..] => json!({ "description": "a", "default_queue_type": "quorum" }),
        ["api", "definitions", ..] => json!({
            "vhosts": [{ "name": "/" }], "queues": [queue], "exchanges": [exchange], "bindings": [binding],
            "policies": [policy], "users": [user], "permissions": [permission],
        }),
        ["registry", _, _, "config", ..] => json!({ "compatibility": "FULL_TRANSITIVE", "normalize": true }),
        ["registry", _, _, "mode", ..] => json!({ "mode": "IMPORT" }),
        ["registry", ..] => json!({
            "schema": "\"long\"", "schemaType": "AVRO", "id": -1, "version": 0,
            "references": [{ "name": "a", "subject": "a", "version": 1 }],
        }),
        _ => return None,
    })
}

fn percent_encoded(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let encode = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

pub(super) struct Request {
    pub(super) method: String,
    pub(super) target: String,
    pub(super) body: Vec<u8>,
}

impl Request {
    /// Returns the status and the body of the response.
    pub(super) async fn send(&self, address: SocketAddr, token: &str) -> (u16, String) {
        let Self { method, target, body } = self;
        // With HTTP/1.0, the response is not chunked, and ends with the connection.
        let head = format!(
            "{method} {target} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(address).await.expect("the broker listens");
        let mut response = Vec::new();
        // A refusal may reset the connection before the body is read.
        _ = stream.write_all(&[head.as_bytes(), body].concat()).await;
        _ = stream.read_to_end(&mut response).await;
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no answer to {self}"));
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        (status.expect("a response has a status"), body.to_owned())
    }
}

impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} {}", self.method, self.target, String::from_utf8_lossy(&self.body))
    }
}
