//! Pulsar features that Geminga does not have. A feature that Pulsar can turn off answers as it does when
//! off.

use crate::response::RestError;
use crate::route::{ANY, Route};
use axum::http::StatusCode;
use geminga_broker_auth::Permission;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::Authenticated;
    let refuse = |pattern: &str, error| Route::refuse::<()>(ANY, pattern, Authenticated, error);
    let unsupported = |pattern: &str, feature| Route::unsupported::<()>(ANY, pattern, Authenticated, feature);
    let unavailable = |reason: &str| RestError::new(StatusCode::SERVICE_UNAVAILABLE, reason);
    let no_worker = RestError::conflict(
        "Pulsar Function Worker is not enabled, probably functionsWorkerEnabled is set to false",
    );
    let no_packages = unavailable("Package Management Service is not enabled in the broker.");
    vec![
        refuse("/admin/v2/worker|worker-stats|functions/*", no_worker.clone()),
        refuse("/admin/v3/functions|function|sinks|sink|sources|source/*", no_worker),
        refuse("/admin/v3/packages/*", no_packages),
        unsupported("/admin/v2/resource-quotas/*", "resource quotas"),
    ]
}
