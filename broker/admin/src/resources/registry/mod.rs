//! Confluent's Schema Registry API, below `/registry/{tenant}/{namespace}`.
//!
//! | Module | Contents |
//! |---|---|
//! | `access` | the registry of a request, and the permissions on its subjects |
//! | `subjects`, `schemas`, `settings` | the routes of subjects and versions; of ids; of levels and modes |
//! | `bodies` | what the routes share of requests and responses |
//! | `errors` | Confluent's error codes |

mod access;
mod bodies;
mod errors;
mod schemas;
mod settings;
mod subjects;

use crate::route::Route;
use geminga_api::acls::Operation;
use geminga_broker_auth::{NamespaceOperation, Permission};

/// Any client of the namespace. Handlers also check the subject.
const CLIENT: Permission = Permission::Namespace(NamespaceOperation::DescribeAny);
const ADMINISTRATOR: Permission = Permission::Acl(Operation::AlterConfigs);

fn path(suffix: &str) -> String {
    format!("/registry/{{tenant}}/{{namespace}}{suffix}")
}

pub(crate) fn routes() -> Vec<Route> {
    [subjects::routes(), schemas::routes(), settings::routes()].into_iter().flatten().collect()
}
