//! The web console at `/console/`. Pages are rendered from the answers of REST routes, which it calls as the
//! signed-in user, so the console can do nothing that the REST API would refuse.
//!
//! | Module | Contents |
//! |---|---|
//! | `visit` | one request: its fields, its user, and REST calls on that user's behalf |
//! | `login` | the session cookie, signing in and out |
//! | `cluster_pages`, `topic_pages`, `group_pages`, `inventory_pages` | the data of each page |
//! | `actions` | what the forms do |
//! | `render` | templates, static files and response headers |
//!
//! The templates, the style sheet and the script are in the crate's `console` directory.

mod actions;
mod cluster_pages;
mod group_pages;
mod inventory_pages;
mod login;
mod render;
mod topic_pages;
mod visit;

use crate::origin;
use crate::request::Request;
use crate::response::{HttpResponse, RestError, RestResult};
use crate::routing::dispatch::Dispatcher;
use axum::Router;
use axum::extract::{Extension, State};
use axum::http::{Method, StatusCode};
use axum::routing::any;
use geminga_common::error::Code;
use geminga_common::http::ConnectionInfo;
use render::Outcome;
use serde_json::json;
use std::sync::Arc;
use visit::Visit;

pub(crate) fn router(dispatcher: Arc<Dispatcher>) -> Router {
    let paths = ["/console", "/console/", "/console/{*page}"];
    paths
        .into_iter()
        .fold(Router::new(), |router, path| router.route(path, any(handle)))
        .with_state(dispatcher)
}

async fn handle(
    State(dispatcher): State<Arc<Dispatcher>>,
    Extension(connection): Extension<Arc<ConnectionInfo>>,
    request: axum::extract::Request,
) -> HttpResponse {
    let mut frame = json!({});
    let outcome = serve(&dispatcher, connection, request, &mut frame).await;
    render::respond(outcome, frame)
}

/// Sets `frame` to what every page shows about the user, once that is known.
async fn serve(
    dispatcher: &Dispatcher,
    connection: Arc<ConnectionInfo>,
    request: axum::extract::Request,
    frame: &mut serde_json::Value,
) -> RestResult<Outcome> {
    let (parts, body) = request.into_parts();
    let is_post = match parts.method {
        Method::GET | Method::HEAD => false,
        Method::POST => true,
        _ => return Err(RestError::wrong_method()),
    };
    let mut req = Request::parse(parts)?;
    let page = req.segments[1..].join("/");
    if is_post && !origin::is_own_page(&req.headers, &dispatcher.core) {
        let reason = format!("{}: the form was not sent from this console's own pages", Code::AUTHORIZATION);
        return Err(RestError::new(StatusCode::FORBIDDEN, reason));
    }
    match (is_post, page.as_str()) {
        (false, "console.css" | "console.js" | "icon.svg") => return Ok(Outcome::File(page)),
        (false, "login") => return Ok(Outcome::Page("login", json!({ "next": req.query_text("next") }))),
        (true, "login") => return login::sign_in(dispatcher, &connection, req, body).await,
        (true, "logout") => return Ok(login::sign_out(&connection)),
        _ => {}
    }
    let Some(session) = login::session(dispatcher, &connection, &req).await? else {
        return Ok(login::required(&req, is_post));
    };
    if is_post {
        req.read_form(body).await?;
    }
    let visit = &Visit { dispatcher, connection, session, req };
    *frame = visit.frame().await;
    match (is_post, page.as_str()) {
        (false, "") => cluster_pages::overview(visit).await,
        (false, "live.json") => Ok(Outcome::Json(visit.get("/admin/v2/overview").await?)),
        (false, "tenants") => cluster_pages::tenants(visit).await,
        (false, "brokers") => cluster_pages::brokers(visit).await,
        (false, "bookies") => cluster_pages::bookies(visit).await,
        (false, "topics") => topic_pages::list(visit).await,
        (false, "topic") => topic_pages::detail(visit).await,
        (false, "messages") => topic_pages::messages(visit).await,
        (false, "publish") => topic_pages::publish_form(visit).await,
        (false, "dead-letters") => topic_pages::dead_letters(visit, None).await,
        (false, "groups") => group_pages::list(visit).await,
        (false, "sessions") => inventory_pages::list(visit, "sessions", "mqttSessions").await,
        (false, "queues") => inventory_pages::list(visit, "queues", "amqpQueues").await,
        (false, "exchanges") => inventory_pages::list(visit, "exchanges", "amqpExchanges").await,
        (false, "group") => group_pages::detail(visit).await,
        (true, "topics") => actions::create_topic(visit).await,
        (true, "publish") => actions::publish(visit).await,
        (true, "seek") => actions::seek(visit).await,
        (true, "dead-letters") => actions::redrive(visit).await,
        (true, "bookies") => actions::drain(visit).await,
        _ => Err(RestError::not_found("The console has no such page.")),
    }
}
