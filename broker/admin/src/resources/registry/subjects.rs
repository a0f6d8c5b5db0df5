//! Subjects and their versions.

use super::access::{Registry, selector, subject};
use super::bodies::{self, Answer, DELETED, FORMAT, PAGE, PREFIX, describe_version, page};
use super::{ADMINISTRATOR, CLIENT, path};
use crate::query::Query;
use crate::request::Request;
use crate::response::{Json, RestResult, SortedJson, Text};
use crate::route::{DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_api::registry::{SubjectCompatibility, SubjectVersion};
use geminga_broker_schema::subjects::{Selector, Version, deletion, registration};
use serde_json::{Value, json};

const DELETED_ONLY: Query = Query::flag("deletedOnly", "List only what is soft deleted.");
const PERMANENT: Query = Query::flag("permanent", "Delete what has been soft deleted.");
const VERBOSE: Query = Query::flag("verbose", "Also list the conflicts.");

pub(super) fn routes() -> Vec<Route> {
    let one = path("/subjects/{subject}");
    let versions = path("/subjects/{subject}/versions");
    let version = format!("{versions}/{{version}}");
    let test = path("/compatibility/subjects/{subject}/versions");
    vec![
        Route::new(GET, path("/subjects"), CLIENT, list)
            .query(&[DELETED, DELETED_ONLY, PREFIX])
            .query(&PAGE)
            .doc("List subjects"),
        Route::new(POST, &one, CLIENT, find)
            .query(&[DELETED, FORMAT])
            .body::<Value>()
            .doc("Find a schema in a subject"),
        Route::new(DELETE, &one, ADMINISTRATOR, delete).query(&[PERMANENT]).doc("Delete a subject"),
        Route::new(GET, &versions, CLIENT, numbers)
            .query(&[DELETED, DELETED_ONLY])
            .query(&PAGE)
            .doc("List the versions of a subject"),
        Route::new(POST, &versions, CLIENT, register)
            .body::<Value>()
            .doc("Register a schema; needs the permission to produce"),
        Route::new(GET, &version, CLIENT, get).query(&[DELETED, FORMAT]).doc("Get a version of a subject"),
        Route::new(DELETE, &version, ADMINISTRATOR, delete)
            .query(&[PERMANENT])
            .doc("Delete a version of a subject"),
        Route::new(GET, format!("{version}/schema"), CLIENT, text)
            .query(&[DELETED, FORMAT])
            .doc("Get the schema text of a version"),
        Route::new(GET, format!("{version}/referencedby"), CLIENT, referrers)
            .query(&PAGE)
            .doc("List the ids of the schemas that refer to a version"),
        Route::new(POST, &test, CLIENT, compatibility)
            .query(&[VERBOSE])
            .body::<Value>()
            .doc("Test whether a subject would accept a schema"),
        Route::new(POST, format!("{test}/{{version}}"), CLIENT, compatibility)
            .query(&[VERBOSE])
            .body::<Value>()
            .doc("Test a schema against one version"),
    ]
}

/// Whether the query asks for something that is soft deleted, or for something that is not.
fn is_listed(req: &Request, is_deleted: bool) -> bool {
    if req.flag(DELETED_ONLY) { is_deleted } else { !is_deleted || req.flag(DELETED) }
}

async fn list(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    let mut all = registry.subjects.list(bodies::prefix(req)).await?;
    all.retain(|(name, versions)| {
        is_listed(req, versions.iter().all(|it| it.deleted)) && registry.may_read(rest, name)
    });
    Ok(Json(page(req, all.into_iter().map(|(name, _)| name))?.into()))
}

async fn numbers(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    let versions = registry.subjects.versions(&registry.readable(rest, req)?, is_listed(req, true)).await?;
    Ok(Json(page(req, versions.iter().filter(|it| is_listed(req, it.deleted)).map(|it| it.number))?.into()))
}

async fn selected(
    rest: &Rest,
    req: &Request,
    registry: &Registry,
    with_deleted: bool,
) -> RestResult<(String, Version)> {
    let name = registry.readable(rest, req)?;
    let selector = selector(req)?.unwrap_or(Selector::Latest);
    let version = registry.subjects.version(&name, selector, with_deleted).await?;
    Ok((name, version))
}

async fn get(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<SortedJson<SubjectVersion>> {
    let (name, version) = selected(rest, req, registry, req.flag(DELETED)).await?;
    Ok(SortedJson(describe_version(req, registry, &name, &version).await?))
}

async fn text(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<Text> {
    Ok(Text(get(rest, req, registry).await?.0.definition.schema))
}

async fn referrers(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    let (name, version) = selected(rest, req, registry, true).await?;
    Ok(Json(page(req, registry.subjects.referrers(&name, &version, false).await?)?.into()))
}

async fn find(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<SortedJson<SubjectVersion>> {
    let name = registry.readable(rest, req)?;
    let (schema, _) = bodies::schema(rest, req, registry).await?;
    let version = registration::find(&registry.subjects, &name, schema, req.flag(DELETED)).await?;
    Ok(SortedJson(describe_version(req, registry, &name, &version).await?))
}

async fn register(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<SortedJson<SubjectVersion>> {
    let name = subject(req)?;
    let (schema, imported) = bodies::schema(rest, req, registry).await?;
    registry.check(rest, &name, true)?;
    registry.join(rest, &name).await?;
    let version = registration::register(&registry.subjects, &name, schema, imported).await?;
    registry.join(rest, &name).await?;
    Ok(SortedJson(describe_version(req, registry, &name, &version).await?))
}

async fn compatibility(
    rest: &Rest,
    req: &Request,
    registry: &Registry,
) -> RestResult<Json<SubjectCompatibility>> {
    let name = registry.readable(rest, req)?;
    let (schema, _) = bodies::schema(rest, req, registry).await?;
    registry.join(rest, &name).await?;
    let conflicts = registration::test(&registry.subjects, &name, schema, selector(req)?).await?;
    let is_compatible = conflicts.is_empty();
    Ok(Json(SubjectCompatibility { is_compatible, messages: req.flag(VERBOSE).then_some(conflicts) }))
}

async fn delete(_: &Rest, req: &Request, registry: &Registry) -> Answer {
    let name = subject(req)?;
    let only = selector(req)?;
    let numbers = deletion::delete(&registry.subjects, &name, only, req.flag(PERMANENT)).await?;
    Ok(Json(if only.is_some() { json!(numbers.first()) } else { numbers.into() }))
}
