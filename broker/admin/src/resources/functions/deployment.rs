//! Creates, updates, restarts and deletes functions, sources and sinks.
//!
//! The broker stores an uploaded file as a package, and gives the worker its URL. A worker that stored it would keep
//! running the old file after an update, and could not create a deleted function again.

use super::forwarded::{call_of, relay};
use super::{ALL, FunctionName, kind_of};
use crate::forward::Call;
use crate::functions::form::{self, Fields, Form};
use crate::functions::packages::{self, Package, PackageName};
use crate::functions::{contents, workers};
use crate::request::Request;
use crate::response::{RestError, RestResult, Streamed, empty_response};
use crate::route::{DELETE, POST, PUT, Route};
use crate::state::Rest;
use axum::http::{Method, StatusCode};
use geminga_api::functions::{FunctionKind, PackageMetadata};
use geminga_broker_auth::{Permission, Resource};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// With the id of its contents, the version of a package that was uploaded with a function.
const UPLOAD_PREFIX: &str = "upload-";

pub(super) fn routes() -> Vec<Route> {
    let path = format!("{ALL}/{{name}}");
    vec![
        Route::new(POST, &path, Permission::Deploy, create)
            .streamed()
            .doc("Create one from a multipart form"),
        Route::new(PUT, &path, Permission::Deploy, update).streamed().doc("Update one from a multipart form"),
        Route::new(POST, format!("{path}/restart"), Permission::Deploy, restart)
            .not_idempotent()
            .doc("Restart all instances"),
        Route::new(DELETE, &path, Permission::Deploy, delete)
            .not_idempotent()
            .doc("Delete one, with its state"),
    ]
}

async fn create(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult<Streamed> {
    deploy(rest, req, function, Method::POST).await
}

async fn update(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult<Streamed> {
    deploy(rest, req, function, Method::PUT).await
}

/// One instance after the other, because a worker that restarts those of another worker deadlocks.
async fn restart(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult<Streamed> {
    #[derive(Deserialize)]
    struct Settings {
        parallelism: u32,
    }
    let path = function.path(kind_of(req));
    let missing = || RestError::not_found(format!("The {} {} does not exist", kind_of(req), function.name));
    let Settings { parallelism } = workers::get(rest, path.clone()).await?.ok_or_else(missing)?;
    for instance in 0..parallelism {
        let answer =
            relay(rest, &Call::new(Method::POST, format!("{path}/{instance}/restart"), None)).await?;
        if !answer.0.status().is_success() {
            return Ok(answer);
        }
    }
    Ok(Streamed(empty_response(StatusCode::NO_CONTENT)))
}

/// Checks where the worker would get the code. Only super users may have it open a file, a connection, or a package of
/// another tenant.
fn check_code_sources(
    rest: &Rest,
    function: &FunctionName,
    fields: &Fields,
    has_file: bool,
) -> RestResult<()> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct SinkConfig {
        transform_function: Option<String>,
    }
    let sink = fields.get("sinkConfig").map(|text| serde_json::from_str::<SinkConfig>(text)).transpose();
    let sink = sink.map_err(|error| RestError::invalid(format_args!("invalid sinkConfig: {error}")))?;
    let transform = sink.and_then(|it| it.transform_function).filter(|url| !url.is_empty());
    if has_file && fields.contains_key("url") {
        return Err(RestError::invalid("give either a file or a URL"));
    }
    // The worker would download both to one file.
    if has_file && transform.as_ref().is_some_and(|url| !url.starts_with("file:")) {
        return Err(RestError::not_implemented("a package as the transform function of an uploaded sink"));
    }
    let is_own = |url: &String| {
        let prefix = |kind| format!("{kind}://{}/", function.namespace.tenant());
        let is_package = FunctionKind::ALL.into_iter().any(|kind| url.starts_with(&prefix(kind)));
        url.is_empty()
            || url.starts_with("builtin://")
            || (is_package && !url.contains(['%', '\\']) && !url.contains(".."))
    };
    if fields.get("url").into_iter().chain(&transform).all(is_own) {
        return Ok(());
    }
    rest.session.check(Permission::SuperUser, &Resource::Cluster).map_err(|refusal| {
        RestError::new(
            StatusCode::FORBIDDEN,
            format!("{refusal}. Upload the package instead of giving its URL"),
        )
    })
}

async fn deploy(rest: &Rest, req: &Request, function: &FunctionName, method: Method) -> RestResult<Streamed> {
    let kind = kind_of(req);
    let namespace = &function.namespace;
    let call = call_of(&method, req)?;
    let config = format!("{kind}Config");
    let Form { mut fields, file } =
        Form::read(rest, req, namespace, "data", &[&config, "url", "updateOptions"]).await?;
    let send = |fields: &Fields| {
        let (content_type, body) = form::encode(fields);
        let call = Call { content_type, body, ..call.clone() };
        async move { relay(rest, &call).await }
    };
    let checked = check_code_sources(rest, function, &fields, file.is_some());
    if let Some(file) = file.as_ref().filter(|_| checked.is_err()) {
        contents::discard(rest, namespace, &file.id).await;
    }
    checked?;
    let Some(contents) = file else { return send(&fields).await };

    let package = upload(kind, function, &contents.id);
    let metadata = PackageMetadata { create_time: rest.clock.wall_ms() as i64, ..PackageMetadata::default() };
    package.create(rest, Package { contents, metadata }).await?;
    fields.insert("url".to_owned(), package.to_string());
    // Even after a refusal the function may use the package, because workers repeat their calls to their leader.
    // The next success deletes it otherwise.
    let answer = send(&fields).await?;
    if answer.0.status().is_success() {
        // The previous upload stays, because an update at the same time may yet make it the current one.
        delete_uploads_before(rest, &package, 1).await;
    } else if answer.0.status().is_client_error()
        && matches!(workers::get::<IgnoredAny>(rest, function.path(kind)).await, Ok(None))
    {
        warn_on_failure(&package, package.delete(rest).await);
    }
    Ok(answer)
}

async fn delete(rest: &Rest, req: &Request, function: &FunctionName) -> RestResult<Streamed> {
    let now = upload(kind_of(req), function, &contents::id_at(rest.clock.wall_ms()));
    let answer = relay(rest, &call_of(&Method::DELETE, req)?).await?;
    if answer.0.status().is_success() {
        delete_uploads_before(rest, &now, 0).await;
    }
    Ok(answer)
}

fn upload(kind: FunctionKind, function: &FunctionName, id: &str) -> PackageName {
    let version = format!("{UPLOAD_PREFIX}{id}");
    PackageName { kind, namespace: function.namespace.clone(), name: function.name.clone(), version }
}

/// Deletes the function's uploads that are older than `package`, except the newest `kept` of them.
async fn delete_uploads_before(rest: &Rest, package: &PackageName, kept: usize) {
    let deleted = async {
        let all =
            packages::list(rest, &package.namespace, &format!("{}/{}/", package.kind, package.name)).await?;
        let mut versions: Vec<_> = all.into_iter().map(|(version, _)| version).collect();
        versions.retain(|version| version.starts_with(UPLOAD_PREFIX) && *version < package.version);
        versions.truncate(versions.len().saturating_sub(kept));
        for version in versions {
            PackageName { version, ..package.clone() }.delete(rest).await?;
        }
        Ok(())
    };
    warn_on_failure(package, deleted.await);
}

/// The request itself has its result, so it does not fail.
fn warn_on_failure(package: &PackageName, result: RestResult<()>) {
    if let Err(error) = result {
        tracing::warn!(%package, reason = error.reason, "cannot delete an unused upload of a function");
    }
}
