//! Functions, sources and sinks, with their packages and state.

mod deployment;
mod forwarded;
mod packages;
mod state;
mod summary;

use crate::extract::Extract;
use crate::functions::workers;
use crate::request::Request;
use crate::response::{RestError, RestResult};
use crate::route::Route;
use crate::state::Rest;
use geminga_api::functions::FunctionKind;
use geminga_common::names::{NamespaceName, TenantName, percent_decode, percent_encode};

/// Pulsar's Java client uses the singular for connectors.
const ALL: &str = "/admin/v3/{kind:functions|sources|source|sinks|sink}/{tenant}/{namespace}";

pub(crate) fn routes() -> Vec<Route> {
    let groups =
        [deployment::routes(), state::routes(), summary::routes(), packages::routes(), forwarded::routes()];
    groups.into_iter().flatten().collect()
}

/// The kind that the path names, in the singular or the plural.
fn kind_of(req: &Request) -> FunctionKind {
    match req.param("kind").trim_end_matches('s') {
        "source" => FunctionKind::Source,
        "sink" => FunctionKind::Sink,
        _ => FunctionKind::Function,
    }
}

/// The workers' path of all functions of a kind.
fn collection_path(kind: FunctionKind, namespace: &NamespaceName) -> String {
    let levels: Vec<_> = namespace.as_str().split('/').map(percent_encode).collect();
    format!("/admin/v3/{kind}s/{}", levels.join("/"))
}

/// A function, source or sink, which share their names. It need not exist, and it can outlast its namespace.
struct FunctionName {
    namespace: NamespaceName,
    name: String,
}

impl FunctionName {
    /// The workers' path of it.
    fn path(&self, kind: FunctionKind) -> String {
        format!("{}/{}", collection_path(kind, &self.namespace), percent_encode(&self.name))
    }
}

impl Extract for FunctionName {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        workers::check_configured(rest)?;
        let name = percent_decode(req.param("name")).filter(|name| TenantName::parse(name).is_ok());
        let invalid =
            || RestError::invalid("a function's name must consist of letters, digits and any of -=:._");
        Ok(Self { name: name.ok_or_else(invalid)?, namespace: req.namespace()? })
    }
}
