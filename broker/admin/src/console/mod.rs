//! The web console at `/console/`. Pages are rendered from the answers of REST routes, which it calls as the
//! signed-in user, so the console can do nothing that the REST API would refuse.
//!
//! | Module | Contents |
//! |---|---|
//! | `visit` | one request: its fields, its user, and REST calls on that user's behalf |
//! | `typed_fields`, `sent_forms` | the blanks around typed names; forms that are sent twice |
//! | `login` | the session cookie, signing in and out |
//! | `cluster_pages`, `topic_pages`, `actions` | the pages about the cluster and topics, and what their forms do |
//! | `message_pages`, `publishing`, `settings_pages` | the other tabs of a topic |
//! | `tenant_pages`, `connection_pages`, `group_pages`, `schema_pages`, `access_pages` | the pages and forms of each subject |
//! | `inventory_pages`, `queue_pages` | those of MQTT, AMQP and functions |
//! | `render` | templates, static files and response headers |
//!
//! The templates, the style sheet and the script are in the crate's `console` directory.

mod access_pages;
mod actions;
mod cluster_pages;
mod connection_pages;
mod group_pages;
mod inventory_pages;
mod login;
mod message_pages;
mod publishing;
mod queue_pages;
mod render;
mod schema_pages;
mod sent_forms;
mod settings_pages;
mod tenant_pages;
mod topic_pages;
mod typed_fields;
mod visit;

use crate::origin;
use crate::request::Request;
use crate::response::{HttpResponse, RestError, RestResult};
use crate::routing::dispatch::Dispatcher;
use axum::Router;
use axum::extract::{Extension, State};
use axum::http::{Method, StatusCode};
use axum::routing::{any, get};
use geminga_common::error::Code;
use geminga_common::http::ConnectionInfo;
use geminga_common::tasks::OnFailure;
use inventory_pages::{EXCHANGES, FUNCTIONS, QUEUES, RETAINED, SESSIONS};
use render::Outcome;
use serde_json::json;
use std::sync::Arc;
use visit::Visit;

pub(crate) fn router(dispatcher: Arc<Dispatcher>) -> Router {
    let paths = ["/console", "/console/", "/console/{*page}"];
    paths
        .into_iter()
        .fold(Router::new().route("/", get(home)), |router, path| router.route(path, any(handle)))
        .with_state(dispatcher)
}

async fn home() -> HttpResponse {
    render::respond(Ok(Outcome::redirect("/console/".to_owned())), json!({}))
}

async fn handle(
    State(dispatcher): State<Arc<Dispatcher>>,
    Extension(connection): Extension<Arc<ConnectionInfo>>,
    request: axum::extract::Request,
) -> HttpResponse {
    if request.method() != Method::POST {
        return respond(dispatcher, connection, request).await;
    }
    // A second click closes the connection of the first, which must not stop its action half way.
    let (sender, response) = tokio::sync::oneshot::channel();
    let core = dispatcher.core.clone();
    core.tasks().spawn("console form", OnFailure::Log, async move {
        let _browser_has_left = sender.send(respond(dispatcher, connection, request).await);
    });
    let stopping = || RestError::new(StatusCode::SERVICE_UNAVAILABLE, "The server is stopping.");
    response.await.unwrap_or_else(|_| render::respond(Err(stopping()), json!({})))
}

async fn respond(
    dispatcher: Arc<Dispatcher>,
    connection: Arc<ConnectionInfo>,
    request: axum::extract::Request,
) -> HttpResponse {
    let mut frame = json!({});
    let outcome = Box::pin(serve(&dispatcher, connection, request, &mut frame)).await;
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
    typed_fields::trim(&page, is_post, &mut req.query);
    let visit = &Visit { dispatcher, connection, session, req };
    *frame = visit.frame().await;
    if is_post {
        sent_forms::once(visit, &page, Box::pin(act(visit, &page))).await
    } else {
        Box::pin(show(visit, &page)).await
    }
}

fn no_such_page() -> RestResult<Outcome> {
    Err(RestError::not_found("The console has no such page."))
}

async fn show(visit: &Visit<'_>, page: &str) -> RestResult<Outcome> {
    match page {
        "" => cluster_pages::overview(visit).await,
        "live.json" => Ok(Outcome::Json(visit.get("/admin/v2/overview?totals=false").await?)),
        "history.json" => cluster_pages::history(visit).await,
        "explain" => cluster_pages::explain(visit).await,
        "tenants" => tenant_pages::list(visit).await,
        "tenant" => tenant_pages::detail(visit).await,
        "mirrors" => tenant_pages::mirrors(visit).await,
        "namespace" => settings_pages::of_namespace(visit).await,
        "settings" => settings_pages::of_topic(visit).await,
        "brokers" => cluster_pages::brokers(visit).await,
        "bookies" => cluster_pages::bookies(visit).await,
        "connections" => connection_pages::list(visit).await,
        "topics" => topic_pages::list(visit).await,
        "topic" => topic_pages::detail(visit).await,
        "messages" => message_pages::messages(visit).await,
        "publish" => publishing::form(visit).await,
        "dead-letters" => message_pages::dead_letters(visit, visit.result()).await,
        "schemas" => schema_pages::list(visit).await,
        "schema" => schema_pages::detail(visit, None).await,
        "groups" => group_pages::list(visit).await,
        "group" => group_pages::detail(visit, visit.result()).await,
        "sessions" => inventory_pages::list(visit, &SESSIONS).await,
        "session" => inventory_pages::session(visit).await,
        "retained" => inventory_pages::list(visit, &RETAINED).await,
        "queues" => inventory_pages::list(visit, &QUEUES).await,
        "queue" => queue_pages::queue(visit, visit.result()).await,
        "exchanges" => inventory_pages::list(visit, &EXCHANGES).await,
        "exchange" => queue_pages::exchange(visit).await,
        "functions" => inventory_pages::list(visit, &FUNCTIONS).await,
        "access" => access_pages::show(visit).await,
        _ => no_such_page(),
    }
}

async fn act(visit: &Visit<'_>, form: &str) -> RestResult<Outcome> {
    match form {
        "topics" => actions::create_topic(visit).await,
        "topic/delete" => settings_pages::delete_topic(visit).await,
        "settings" => settings_pages::change(visit).await,
        "tenant" => tenant_pages::save(visit).await,
        "tenant/delete" => tenant_pages::delete(visit).await,
        "quota" => tenant_pages::set_quota(visit).await,
        "namespace" => tenant_pages::create_namespace(visit).await,
        "namespace/delete" => tenant_pages::delete_namespace(visit).await,
        "publish" => publishing::publish(visit).await,
        "seek" => actions::seek(visit).await,
        "dead-letters" => actions::redrive(visit).await,
        "bookies" => actions::drain(visit).await,
        "connections/close" => connection_pages::close(visit).await,
        "schema" => schema_pages::upload(visit).await,
        "schema/delete" => schema_pages::delete(visit).await,
        "group" => group_pages::reset(visit).await,
        "group/delete" => group_pages::delete(visit).await,
        "session/delete" => inventory_pages::delete(visit, &SESSIONS).await,
        "retained/delete" => inventory_pages::delete(visit, &RETAINED).await,
        "queues" => queue_pages::declare_queue(visit).await,
        "queue" => queue_pages::purge_or_redrive(visit).await,
        "queue/delete" => inventory_pages::delete(visit, &QUEUES).await,
        "exchanges" => queue_pages::declare_exchange(visit).await,
        "exchange/delete" => inventory_pages::delete(visit, &EXCHANGES).await,
        "bindings" => queue_pages::bind(visit).await,
        "bindings/delete" => queue_pages::unbind(visit).await,
        "users" => access_pages::change_user(visit).await,
        "grants" => access_pages::grant(visit).await,
        "acls" => access_pages::add_acl(visit).await,
        "acls/delete" => access_pages::remove_acl(visit).await,
        _ => no_such_page(),
    }
}
