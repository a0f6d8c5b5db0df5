//! Clusters: this one, and the others that topics can be replicated to.

use super::applied_policies::object;
use crate::extract::Extract;
use crate::request::{Request, typed};
use crate::response::{EmptyOk, Json, NoContent, RestError, RestResult, names};
use crate::route::{ANY, DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_api::clusters::RemoteCluster;
use geminga_broker_auth::Permission;
use geminga_common::names::deserialize_cluster;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

/// The fields of unsupported features that Pulsar's admin client always sends, with their default values.
const DEFAULTS: [(&str, &str); 3] = [
    ("brokerClientTlsKeyStoreType", "JKS"),
    ("brokerClientTlsTrustStoreType", "JKS"),
    ("brokerClientSslFactoryPlugin", "org.apache.pulsar.common.util.DefaultPulsarSslFactory"),
];

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{Authenticated, SuperUser};
    let at = |suffix: &str| format!("/admin/v2/clusters/{{cluster}}{suffix}");
    vec![
        Route::new(GET, "/admin/v2/clusters", Authenticated, list).doc("List clusters"),
        Route::new(GET, at(""), SuperUser, get).doc("Get the addresses and credentials of a cluster"),
        Route::new(PUT, at(""), SuperUser, create).body::<RemoteCluster>().doc("Register another cluster"),
        Route::new(POST, at(""), SuperUser, update).body::<RemoteCluster>().doc("Update another cluster"),
        Route::new(DELETE, at(""), SuperUser, delete).doc("Remove another cluster that is not in use"),
        Route::new(GET, at("/peers"), SuperUser, peers).doc("Get peer clusters (never set)"),
        Route::refuse::<OwnCluster>(GET, at("/*"), SuperUser, RestError::unknown_path()),
        Route::unsupported::<()>(
            ANY,
            "/admin/v2/clusters/*",
            SuperUser,
            "peer clusters and cluster migration",
        ),
    ]
}

fn found(exists: bool) -> RestResult<()> {
    exists.then_some(()).ok_or_else(|| RestError::not_found("Cluster does not exist"))
}

/// A handler argument that can be extracted only if the path names this broker's cluster.
pub(super) struct OwnCluster;

impl Extract for OwnCluster {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        found(req.param("cluster") == rest.namespaces.clusters().names().own).map(|()| Self)
    }
}

/// A valid name for another cluster, from the path.
struct OtherCluster(String);

impl Extract for OtherCluster {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let name = deserialize_cluster(json!(req.param("cluster")));
        match name.map_err(|error| RestError::precondition(error.to_string()))? {
            own if own == rest.namespaces.clusters().names().own => Err(RestError::conflict(format!(
                "Cluster already exists: {own} is this cluster, which only its configuration changes. If another \
                 cluster has the same name, set replication_name on the brokers of this one."
            ))),
            reserved if reserved == "__local__" => {
                Err(RestError::precondition("__local__ is a reserved name"))
            }
            name => Ok(Self(name)),
        }
    }
}

/// The addresses and credentials of a cluster.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ClusterData {
    #[serde(flatten)]
    record: RemoteCluster,
    tls_allow_insecure_connection: bool,
}

async fn list(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<String>>> {
    let own = rest.namespaces.clusters().names().own;
    let remote = rest.namespaces.clusters().remote();
    Ok(names(std::iter::once(own).chain(remote.keys().map(String::as_str).filter(|name| *name != own))))
}

async fn get(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<ClusterData>> {
    let clusters = rest.namespaces.clusters();
    let name = req.param("cluster");
    let record = if name == clusters.names().own {
        let this = rest.backend.this_broker();
        Some(RemoteCluster {
            broker_service_url: Some(this.broker_url),
            broker_service_url_tls: this.broker_url_tls,
            service_url: Some(this.http_url),
            service_url_tls: this.http_url_tls,
            ..RemoteCluster::default()
        })
    } else {
        clusters.remote().get(name).cloned()
    };
    found(record.is_some())?;
    Ok(Json(ClusterData { record: record.unwrap_or_default(), tls_allow_insecure_connection: false }))
}

/// Validates the record in a request, and refuses fields that would have no effect.
fn submitted(req: &Request) -> RestResult<RemoteCluster> {
    let mut fields: Map<String, Value> = typed(req.json_required()?)?;
    let unset = [Value::Null, json!(""), json!(false), json!([])];
    fields.retain(|name, value| {
        !unset.contains(value) && !value.as_str().is_some_and(|text| DEFAULTS.contains(&(name, text)))
    });
    let record: RemoteCluster = typed(Value::Object(fields.clone()))?;
    let known = object(&record);
    if let Some(name) = fields.keys().find(|name| !known.contains_key(*name)) {
        return Err(RestError::not_implemented(format!("the cluster setting {name:.60}")));
    }
    record.endpoint().map_err(RestError::bad_request)?;
    Ok(record)
}

async fn create(rest: &Rest, req: &Request, OtherCluster(name): &OtherCluster) -> RestResult {
    let record = submitted(req)?;
    let is_new =
        rest.namespaces.clusters().update(|all| all.insert(name.clone(), record.clone()).is_none()).await?;
    is_new.then_some(NoContent).ok_or_else(|| RestError::conflict("Cluster already exists"))
}

async fn update(rest: &Rest, req: &Request, OtherCluster(name): &OtherCluster) -> RestResult {
    let record = submitted(req)?;
    found(
        rest.namespaces.clusters().update(|all| all.insert(name.clone(), record.clone()).is_some()).await?,
    )?;
    Ok(NoContent)
}

async fn delete(rest: &Rest, _: &Request, OtherCluster(name): &OtherCluster) -> RestResult {
    let clusters = rest.namespaces.clusters();
    if let Some(user) = rest.namespaces.all_namespaces().iter().find(|it| clusters.used_by(it).contains(name))
    {
        return Err(RestError::precondition(format!("Cluster not empty: {user} is replicated to it")));
    }
    found(clusters.update(|all| all.remove(name).is_some()).await?)?;
    Ok(NoContent)
}

async fn peers(rest: &Rest, req: &Request, _: &()) -> RestResult<EmptyOk> {
    found(rest.namespaces.clusters().exists(req.param("cluster"))).map(|()| EmptyOk)
}
