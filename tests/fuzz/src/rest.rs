//! Fuzzes the REST API of an in-process broker, as a tenant's administrator.
//!
//! An input selects a few operations of the broker's OpenAPI document, with their parameters and bodies. Each input
//! gets a new broker. Checks that nothing panics, that each request is answered within the limits of memory and
//! time, and that the broker then still answers and shuts down cleanly.

mod requests;
mod values;

use crate::alloc::within_request_limits;
use crate::broker::{Running, runtime};
use crate::credentials::{SUPER_USER, security, sign};
use arbitrary::Unstructured;
use requests::{Operation, Request};
use std::sync::OnceLock;

const REQUESTS_MAX: usize = 32;

/// Creates one resource of each kind, with names that generated requests use.
const SETUP: &[(&str, &str, &str)] = &[
    ("PUT", "/admin/v2/persistent/public/default/a", ""),
    ("PUT", "/admin/v2/persistent/public/default/a/subscription/a", ""),
    (
        "POST",
        "/topics/persistent/public/default/a",
        r#"{"messages":[{"key":"k","payload":"1"},{"payload":"2"}]}"#,
    ),
    ("PUT", "/admin/v2/persistent/public/default/b/partitions", "2"),
    ("PUT", "/admin/v2/non-persistent/public/default/a", ""),
    ("PUT", "/api/queues/%2F/q", r#"{"durable":true}"#),
    ("PUT", "/api/exchanges/%2F/q", r#"{"type":"fanout"}"#),
    ("POST", "/api/bindings/%2F/e/q/q/q", "{}"),
    ("POST", "/registry/public/default/subjects/a/versions", r#"{"schema":"\"int\""}"#),
];

fn token(role: &str) -> String {
    sign(br#"{"alg":"HS256"}"#, format!(r#"{{"sub":"{role}"}}"#).as_bytes())
}

/// Sends a request that must succeed, as a super user, and returns the response's body.
fn require(broker: &Running, method: &str, target: &str, body: &str) -> String {
    let request = Request { method: method.to_owned(), target: target.to_owned(), body: body.into() };
    let (status, body) = runtime().block_on(request.send(broker.http, &token(SUPER_USER)));
    assert!(status < 300, "{request}: {status} {body}");
    body
}

/// Runs one fuzz input.
pub fn run(data: &[u8]) {
    static OPERATIONS: OnceLock<Vec<Operation>> = OnceLock::new();
    let broker = runtime().block_on(Running::start(Some(security())));
    let operations = OPERATIONS.get_or_init(|| Operation::all(&require(&broker, "GET", "/openapi.json", "")));
    let clusters = require(&broker, "GET", "/admin/v2/clusters", "");
    let tenant = format!(r#"{{"adminRoles":["admin"],"allowedClusters":{clusters}}}"#);
    require(&broker, "POST", "/admin/v2/tenants/public", &tenant);
    for (method, target, body) in SETUP {
        require(&broker, method, target, body);
    }

    let admin = token("admin");
    let is_traced = std::env::var_os("GEMINGA_FUZZ_TRACE").is_some();
    let mut input = Unstructured::new(data);
    for _ in 0..REQUESTS_MAX {
        let Ok(request) = input.choose(operations).and_then(|it| it.request(&mut input)) else { break };
        if is_traced {
            eprintln!("{request}");
        }
        within_request_limits(|| {
            let (status, body) = runtime().block_on(request.send(broker.http, &admin));
            if is_traced {
                eprintln!("{status} {body:.200}");
            }
        });
        if input.is_empty() {
            break;
        }
    }

    require(&broker, "GET", "/admin/v2/tenants", "");
    runtime().block_on(broker.stop());
}
