//! Pulsar's packages API. A function runs whatever its package holds, so these routes need the right to deploy.

use super::kind_of;
use crate::extract::{Extract, KnownNamespace};
use crate::functions::form::Form;
use crate::functions::packages::{self, Package, PackageName};
use crate::functions::{contents, workers};
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult, Retry, Streamed, names, with_type};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use axum::http::{StatusCode, header};
use geminga_api::functions::{FunctionKind, PackageMetadata};
use geminga_broker_auth::Permission::Deploy;
use geminga_common::names::{NamespaceName, percent_decode};
use std::collections::BTreeSet;

const NAME_BYTES_MAX: usize = 255;

pub(super) fn routes() -> Vec<Route> {
    let all = "/admin/v3/packages/{kind:function|source|sink}/{tenant}/{namespace}";
    let one = format!("{all}/{{name}}/{{version}}");
    let metadata = format!("{one}/metadata");
    vec![
        Route::new(GET, all, Deploy, list).doc("List the names of packages"),
        Route::new(GET, format!("{all}/{{name}}"), Deploy, versions).doc("List the versions of a package"),
        Route::new(POST, &one, Deploy, upload)
            .streamed()
            .doc("Upload a multipart form with `file` and `metadata`"),
        Route::new(GET, &one, Deploy, download).doc("Download a package"),
        Route::new(DELETE, &one, Deploy, delete).doc("Delete a package"),
        Route::new(GET, &metadata, Deploy, get_metadata).doc("Get the description of a package"),
        Route::new(PUT, &metadata, Deploy, set_metadata)
            .body::<PackageMetadata>()
            .doc("Replace the description of a package"),
    ]
}

/// The packages of one kind in an existing namespace.
struct Packages {
    kind: FunctionKind,
    namespace: NamespaceName,
}

impl Extract for Packages {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        if !workers::are_configured(rest) {
            let reason = "Package Management Service is not enabled in the broker. Set function_workers";
            return Err(RestError::unavailable(Retry::Never, reason));
        }
        Ok(Self { kind: kind_of(req), namespace: KnownNamespace::extract(rest, req).await?.name })
    }
}

fn name_in(req: &Request, parameter: &str) -> RestResult<String> {
    let is_forbidden = |c: char| c == '/' || c == '@' || c.is_control();
    let name = percent_decode(req.param(parameter));
    name.filter(|name| name.len() <= NAME_BYTES_MAX && !name.contains(is_forbidden)).ok_or_else(|| {
        RestError::precondition(format!(
            "a package's {parameter} must have at most {NAME_BYTES_MAX} bytes, without '/', '@' or control characters"
        ))
    })
}

impl Extract for PackageName {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let Packages { kind, namespace } = Packages::extract(rest, req).await?;
        Ok(Self { kind, namespace, name: name_in(req, "name")?, version: name_in(req, "version")? })
    }
}

async fn list(rest: &Rest, _: &Request, of: &Packages) -> RestResult<Json<Vec<String>>> {
    let all = packages::list(rest, &of.namespace, &format!("{}/", of.kind)).await?;
    Ok(names(all.iter().filter_map(|(path, _)| path.split('/').next()).collect::<BTreeSet<_>>()))
}

async fn versions(rest: &Rest, req: &Request, of: &Packages) -> RestResult<Json<Vec<String>>> {
    let all = packages::list(rest, &of.namespace, &format!("{}/{}/", of.kind, name_in(req, "name")?)).await?;
    Ok(names(all.into_iter().map(|(version, _)| version)))
}

async fn upload(rest: &Rest, req: &Request, name: &PackageName) -> RestResult {
    let Form { fields, file } = Form::read(rest, req, &name.namespace, "file", &["metadata"]).await?;
    let contents = file.ok_or_else(|| RestError::invalid("the form has no field named file"))?;
    match serde_json::from_str(fields.get("metadata").map_or("{}", String::as_str)) {
        Ok(metadata) => name.create(rest, Package { contents, metadata }).await.map(|()| NoContent),
        Err(error) => {
            contents::discard(rest, &name.namespace, &contents.id).await;
            Err(RestError::invalid(format_args!("invalid metadata: {error}")))
        }
    }
}

async fn download(rest: &Rest, _: &Request, name: &PackageName) -> RestResult<Streamed> {
    let Package { contents, .. } = name.get(rest).await?;
    let size = contents.size;
    let body = contents::read(rest, &name.namespace, contents).await?;
    let mut response = with_type(StatusCode::OK, "application/octet-stream", body);
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    Ok(Streamed(response))
}

async fn delete(rest: &Rest, _: &Request, name: &PackageName) -> RestResult {
    name.delete(rest).await.map(|()| NoContent)
}

async fn get_metadata(rest: &Rest, _: &Request, name: &PackageName) -> RestResult<Json<PackageMetadata>> {
    Ok(Json(name.get(rest).await?.metadata))
}

async fn set_metadata(rest: &Rest, req: &Request, name: &PackageName) -> RestResult {
    name.describe(rest, req.body_as()?.unwrap_or_default()).await.map(|()| NoContent)
}
