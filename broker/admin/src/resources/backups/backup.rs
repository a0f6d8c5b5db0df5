//! The routes of `geminga backup`.

use super::bodies::{Sealed, answer, failure, head};
use crate::query::{Query, QueryKind};
use crate::request::{Request, number};
use crate::response::{RestError, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_backup::file::Body;
use geminga_broker_node::backup::Backups;
use geminga_common::names::{Bundle, BundleRange, NamespaceName, TopicName};

const SCOPE: Query =
    Query::new("scope", QueryKind::Text, "A tenant or `tenant/namespace`. Default: everything.");
const ALL: Query = Query::flag("all", "Include the records of topics and schemas.");

pub(super) fn routes() -> Vec<Route> {
    let at = |path: &str| format!("/admin/v2/backup/{}", path.replace('*', "{tenant}/{namespace}"));
    vec![
        Route::new(PUT, at("holds/{id}"), SuperUser, hold)
            .doc("Stop trimming for a backup (Geminga extension)"),
        Route::new(DELETE, at("holds/{id}"), SuperUser, release)
            .doc("End a backup's hold (Geminga extension)"),
        Route::new(POST, at("holds/{id}/*/{bundle}/{round:positions|commits|ends}"), SuperUser, round)
            .doc("Take one round of a backup's snapshot of a bundle (Geminga extension)"),
        Route::new(POST, at("holds/{id}/*/{bundle}/close"), SuperUser, close_ledgers)
            .doc("Close the open ledgers of a bundle before a backup (Geminga extension)"),
        Route::new(GET, at("cluster"), SuperUser, cluster)
            .query(&[SCOPE])
            .doc("Get the namespaces, tenants and users for a backup (Geminga extension)"),
        Route::new(GET, at("namespaces/*"), SuperUser, catalog)
            .query(&[ALL])
            .doc("Get a namespace's records for a backup (Geminga extension)"),
        Route::new(POST, at("namespaces/*/{topic}"), SuperUser, chunk)
            .doc("Read a chunk of a topic for a backup (Geminga extension)"),
        Route::new(POST, at("protections/{id}"), SuperUser, protect)
            .doc("Change the offloaded objects that backups protect (Geminga extension)"),
    ]
}

pub(super) fn backups(rest: &Rest) -> Backups<'_> {
    rest.backend.1.backups()
}

async fn hold(rest: &Rest, req: &Request, (): &()) -> RestResult<Sealed> {
    answer(backups(rest).hold(number(req.param("id"))?, head(req)?).await)
}

async fn release(rest: &Rest, req: &Request, (): &()) -> RestResult<Sealed> {
    answer(backups(rest).release(number(req.param("id"))?).await)
}

fn bundle_of(req: &Request, namespace: &NamespaceName) -> RestResult<Bundle> {
    let range = BundleRange::parse(req.param("bundle"))
        .map_err(|error| RestError::precondition(error.to_string()))?;
    Ok(Bundle { namespace: namespace.clone(), range })
}

async fn close_ledgers(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Sealed> {
    answer(backups(rest).close_ledgers(number(req.param("id"))?, &bundle_of(req, namespace)?).await)
}

async fn round(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Sealed> {
    let bundle = bundle_of(req, namespace)?;
    let id = number(req.param("id"))?;
    match req.param("round") {
        "positions" => answer(backups(rest).positions(id, &bundle).await),
        "commits" => answer(backups(rest).commits(id, &bundle).await),
        _ => answer(backups(rest).ends(id, &bundle, &head(req)?).await),
    }
}

async fn cluster(rest: &Rest, req: &Request, (): &()) -> RestResult<Sealed> {
    answer(backups(rest).cluster(req.query(SCOPE).unwrap_or_default()).await)
}

async fn catalog(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Sealed> {
    answer(backups(rest).catalog(namespace, req.flag(ALL)).await)
}

async fn chunk(rest: &Rest, req: &Request, topic: &TopicName) -> RestResult<Sealed> {
    let (chunk, body) = backups(rest).chunk(topic, head(req)?).await.map_err(failure)?;
    Ok(Sealed(Body::new(body.into()).seal("", &chunk)))
}

async fn protect(rest: &Rest, req: &Request, (): &()) -> RestResult<Sealed> {
    answer(backups(rest).protect(number(req.param("id"))?, &head(req)?).await)
}
