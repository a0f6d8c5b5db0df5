//! Turns the outcome of a console request into a response. Templates escape every value for HTML.

use crate::human;
use crate::response::{HttpResponse, RestResult, empty_response, with_type};
use axum::http::{HeaderValue, StatusCode, header};
use geminga_broker_rules::iso_time::iso_utc;
use geminga_common::names::percent_encode;
use geminga_common::rng::Rng;
use minijinja::value::Serde;
use minijinja::{Environment, context};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// The random field by which a form that is sent again is recognised.
pub(super) const ONCE_FIELD: &str = "once";

/// The hidden field that every form with an action needs.
fn once_field() -> String {
    format!(r#"<input type="hidden" name="{ONCE_FIELD}" value="{:016x}">"#, Rng::from_system().next_u64())
}

/// Pages load only the console's own files, run no inline script, and cannot be framed.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../../console/", $name)))),*] };
}

const FILES: [(&str, &str); 3] = files!["console.css", "console.js", "icon.svg"];

static TEMPLATES: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut templates = Environment::new();
    let whole = |value: f64| value.round() as u64;
    templates.add_filter("number", move |value: f64| human::number(whole(value)));
    templates.add_filter("rate", move |value: f64| match value {
        0.05..10.0 => format!("{value:.1}"),
        _ => human::number(whole(value)),
    });
    templates.add_filter("count", |value: u64, noun: &str| human::count(value, noun));
    templates.add_filter("size", move |bytes: f64| human::size(whole(bytes)));
    templates.add_filter("duration", |seconds: u64| human::duration(seconds.saturating_mul(1000)));
    templates
        .add_filter("time", |ms: u64| iso_utc(ms).replace('T', " ").chars().take(19).collect::<String>());
    templates.add_filter("url", |text: Option<String>| percent_encode(&text.unwrap_or_default()));
    templates.add_function("once", || minijinja::Value::from_safe_string(once_field()));
    let sources = files![
        "base.html",
        "parts.html",
        "login.html",
        "error.html",
        "confirm.html",
        "overview.html",
        "tenants.html",
        "tenant.html",
        "namespace.html",
        "settings.html",
        "mirrors.html",
        "search.html",
        "brokers.html",
        "bookies.html",
        "topics.html",
        "topic.html",
        "groups.html",
        "group.html",
        "functions.html",
        "inventory.html",
        "sessions.html",
        "queues.html",
        "exchanges.html",
        "exchange.html",
        "queue.html",
        "session.html",
        "retained.html",
        "connections.html",
        "schemas.html",
        "schema.html",
        "access.html",
        "explain.html",
        "amqp.html",
        "messages.html",
        "publish.html",
        "dead-letters.html"
    ];
    for (name, source) in sources {
        templates.add_template(name, source).expect("the built-in templates are valid");
    }
    templates
});

pub(super) enum Outcome {
    /// A template's name and its data.
    Page(&'static str, Value),
    /// A page with an error status.
    Refusal(StatusCode, &'static str, Value),
    /// A location, and a cookie to set.
    Redirect(String, Option<String>),
    Json(Value),
    File(String),
}

impl Outcome {
    pub(super) fn redirect(location: String) -> Self {
        Self::Redirect(location, None)
    }
}

fn page(status: StatusCode, name: &str, data: Value, frame: Value) -> HttpResponse {
    let values = context! { page => name, data => Serde(data), frame => Serde(frame) };
    match TEMPLATES.get_template(&format!("{name}.html")).and_then(|template| template.render(values)) {
        Ok(html) => with_type(status, "text/html; charset=utf-8", html),
        Err(error) => {
            let text = format!("{}: cannot render the page: {error}", geminga_common::error::Code::INTERNAL);
            with_type(StatusCode::INTERNAL_SERVER_ERROR, "text/plain; charset=utf-8", text)
        }
    }
}

fn file(name: &str) -> HttpResponse {
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "image/svg+xml",
    };
    let found = FILES.iter().find(|(known, _)| *known == name);
    found.map_or_else(
        || empty_response(StatusCode::NOT_FOUND),
        |(_, text)| with_type(StatusCode::OK, kind, *text),
    )
}

pub(super) fn respond(outcome: RestResult<Outcome>, frame: Value) -> HttpResponse {
    let mut response = match outcome {
        Ok(Outcome::Page(name, data)) => page(StatusCode::OK, name, data, frame),
        Ok(Outcome::Refusal(status, name, data)) => page(status, name, data, frame),
        Ok(Outcome::Json(value)) => with_type(StatusCode::OK, "application/json", value.to_string()),
        Ok(Outcome::File(name)) => file(&name),
        Ok(Outcome::Redirect(location, cookie)) => {
            let mut response = empty_response(StatusCode::SEE_OTHER);
            let headers = [(header::LOCATION, Some(location)), (header::SET_COOKIE, cookie)];
            let valid = headers.into_iter().filter_map(|(name, value)| Some((name, value?.try_into().ok()?)));
            response.headers_mut().extend(valid.collect::<Vec<(_, HeaderValue)>>());
            response
        }
        Err(error) => {
            let data = json!({ "title": error.status.canonical_reason(), "error": error.reason });
            page(error.status, "error", data, frame)
        }
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
