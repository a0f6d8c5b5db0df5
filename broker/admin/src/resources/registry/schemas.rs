//! Schemas by id. A client may read one if it may read a subject that has it.

use super::access::Registry;
use super::bodies::{self, Answer, DELETED, FORMAT, PAGE, PREFIX, describe, describe_version, page};
use super::{CLIENT, path};
use crate::query::Query;
use crate::request::Request;
use crate::response::{Json, RestResult, SortedJson, Text};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::registry::{RegisteredSchema, SubjectVersion};
use geminga_broker_schema::subjects::SubjectError;
use serde_json::json;

const LATEST_ONLY: Query = Query::flag("latestOnly", "Only the latest version of each subject.");

pub(super) fn routes() -> Vec<Route> {
    let at = |suffix: &str| path(&format!("/schemas/ids/{{id}}{suffix}"));
    vec![
        Route::new(GET, path(""), CLIENT, root)
            .doc("Check that the namespace's schema registry is reachable"),
        Route::new(GET, path("/contexts"), CLIENT, contexts)
            .doc("List the contexts; there is only the default one"),
        Route::new(GET, path("/schemas"), CLIENT, list)
            .query(&[DELETED, LATEST_ONLY, PREFIX])
            .query(&PAGE)
            .doc("List the versions of all subjects"),
        Route::new(GET, path("/schemas/types"), CLIENT, types).doc("List the schema types"),
        Route::new(GET, path("/schemas/guids/{guid}"), CLIENT, get)
            .query(&[FORMAT])
            .doc("Get a schema by its hash"),
        Route::new(GET, at(""), CLIENT, get).query(&[FORMAT]).doc("Get a schema by its id"),
        Route::new(GET, at("/schema"), CLIENT, text).query(&[FORMAT]).doc("Get the text of a schema"),
        Route::new(GET, at("/subjects"), CLIENT, subjects)
            .query(&[DELETED])
            .query(&PAGE)
            .doc("List the subjects that have a schema"),
        Route::new(GET, at("/versions"), CLIENT, versions)
            .query(&[DELETED])
            .query(&PAGE)
            .doc("List the versions that have a schema"),
    ]
}

async fn root(_: &Rest, _: &Request, _: &Registry) -> Answer {
    Ok(Json(json!({})))
}

async fn contexts(_: &Rest, req: &Request, _: &Registry) -> Answer {
    Ok(Json(page(req, ["."])?.into()))
}

async fn types(_: &Rest, _: &Request, _: &Registry) -> Answer {
    Ok(Json(json!(["JSON", "PROTOBUF", "AVRO"])))
}

async fn list(
    rest: &Rest,
    req: &Request,
    registry: &Registry,
) -> RestResult<SortedJson<Vec<SubjectVersion>>> {
    let subjects = registry.subjects.list(bodies::prefix(req)).await?;
    let mut versions = Vec::new();
    for (name, all) in subjects.iter().filter(|(name, _)| registry.may_read(rest, name)) {
        let mut visible = all.iter().filter(|it| !it.deleted || req.flag(DELETED)).map(|it| (name, it));
        if req.flag(LATEST_ONLY) { versions.extend(visible.next_back()) } else { versions.extend(visible) }
    }
    let mut described = Vec::new();
    for (name, version) in page(req, versions)? {
        described.push(describe_version(req, registry, name, version).await?);
    }
    Ok(SortedJson(described))
}

/// The id that the path names, if the client may read its schema.
async fn readable_id(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<u32> {
    let id = match req.has_param("guid") {
        true => registry.subjects.id_of(&req.param("guid").to_ascii_lowercase()).await?,
        false => req.param("id").parse().map_err(|_| SubjectError::SchemaNotFound)?,
    };
    let subjects = registry.subjects.subjects_of(id).await?;
    let subject = subjects.iter().find(|it| registry.may_read(rest, it)).or(subjects.first());
    registry.check(rest, subject.ok_or(SubjectError::SchemaNotFound)?, false).map(|()| id)
}

async fn get(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<SortedJson<RegisteredSchema>> {
    Ok(SortedJson(describe(req, registry, readable_id(rest, req, registry).await?).await?))
}

async fn text(rest: &Rest, req: &Request, registry: &Registry) -> RestResult<Text> {
    Ok(Text(get(rest, req, registry).await?.0.schema))
}

async fn readable_versions(
    rest: &Rest,
    req: &Request,
    registry: &Registry,
) -> RestResult<Vec<(String, u32)>> {
    let mut all =
        registry.subjects.versions_of(readable_id(rest, req, registry).await?, req.flag(DELETED)).await?;
    all.retain(|(subject, _)| registry.may_read(rest, subject));
    Ok(all)
}

async fn subjects(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    let mut names: Vec<_> =
        readable_versions(rest, req, registry).await?.into_iter().map(|it| it.0).collect();
    names.dedup();
    Ok(Json(page(req, names)?.into()))
}

async fn versions(rest: &Rest, req: &Request, registry: &Registry) -> Answer {
    let all = readable_versions(rest, req, registry).await?.into_iter();
    Ok(Json(
        page(req, all.map(|(subject, version)| json!({ "subject": subject, "version": version })))?.into(),
    ))
}
