//! The route table. The first route that matches a request serves it.
//!
//! The table is an ordered list and not a tree because Pulsar's paths overlap. For example,
//! `GET …/{namespace}/partitioned` lists topics, while `PUT` on that path creates a topic named
//! `partitioned`.

use super::openapi;
use crate::request::Request;
use crate::resources::{
    backlog_quotas, bookies, broker_settings, broker_stats, brokers, browse, bundle_moves, bundles, clusters,
    compaction, delayed_messages, explain, isolation, ledger_placement, load_report, lookup, messages,
    namespace_subscriptions, namespaces, offline_backlog, offload, overview, partitions, permissions,
    policies, policy_loss, properties, resource_groups, schemas, server, subscription_rates, subscriptions,
    tenant_quotas, tenants, topic_stats, topics,
};
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use axum::http::Method;
use geminga_broker_auth::Permission;
use geminga_broker_rules::SERVER_VERSION;
use serde_json::Value;
use std::sync::{LazyLock, OnceLock};

/// All routes, in the order in which they are tried.
pub(crate) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let groups = [
        server::routes(),
        openapi_routes(),
        crate::resources::functions::routes(),
        crate::resources::transactions::routes(),
        crate::resources::backups::routes(),
        crate::resources::scalable::routes(),
        crate::resources::produce::routes(),
        crate::resources::websocket::routes(),
        crate::resources::registry::routes(),
        crate::resources::rabbitmq::routes(),
        crate::resources::iceberg_catalog::routes(),
        crate::resources::tables::routes(),
        lookup::routes(),
        overview::routes(),
        explain::routes(),
        crate::resources::explain_consumers::routes(),
        crate::resources::groups::routes(),
        crate::resources::inventory::routes(),
        crate::resources::queues::routes(),
        crate::resources::connections::routes(),
        crate::resources::history::routes(),
        crate::resources::support::routes(),
        schemas::namespace_routes(),
        browse::routes(),
        crate::resources::redrive::routes(),
        isolation::routes(),
        clusters::routes(),
        broker_settings::routes(),
        brokers::routes(),
        load_report::routes(),
        broker_stats::routes(),
        bookies::routes(),
        ledger_placement::routes(),
        tenants::routes(),
        tenant_quotas::routes(),
        crate::resources::users::routes(),
        crate::resources::secrets::routes(),
        crate::resources::mirrors::routes(),
        resource_groups::routes(),
        namespaces::routes(),
        crate::resources::replication::routes(),
        permissions::routes(),
        crate::resources::acls::routes(),
        properties::routes(),
        backlog_quotas::routes(),
        policies::routes(),
        policy_loss::routes(),
        // After the other namespace routes, because `{bundle}` matches any segment.
        bundle_moves::routes(),
        namespace_subscriptions::routes(),
        bundles::routes(),
        namespaces::unknown_paths(),
        schemas::routes(),
        // Before `topics`, so that `partitioned` is not read as a topic name.
        partitions::routes(),
        topics::routes(),
        topic_stats::routes(),
        messages::routes(),
        offline_backlog::routes(),
        offload::routes(),
        crate::resources::message_counts::routes(),
        compaction::routes(),
        delayed_messages::routes(),
        subscriptions::routes(),
        // After the other topic routes, because `{subscription}` matches any segment.
        subscription_rates::routes(),
        topics::unknown_paths(),
    ];
    groups.into_iter().flatten().collect()
});

/// The methods that a route can serve. `HEAD` and `OPTIONS` are handled in `dispatch.rs`.
pub(crate) const METHODS: [Method; 4] = [Method::GET, Method::PUT, Method::POST, Method::DELETE];

/// The first route that matches.
pub(crate) fn find(method: &Method, path: &[String]) -> Option<&'static Route> {
    ROUTES
        .iter()
        .find(|route| route.method.as_ref().is_none_or(|own| own == method) && route.pattern.matches(path))
}

/// The methods that can succeed on a path.
pub(crate) fn served_methods(path: &[String]) -> Vec<Method> {
    METHODS.into_iter().filter(|method| find(method, path).is_some_and(Route::is_served)).collect()
}

/// The routes of `/openapi.json`. They are here and not in `resources` because their handler reads `ROUTES`.
fn openapi_routes() -> Vec<Route> {
    vec![
        Route::new(GET, "/openapi.json", Permission::Public, document).doc("Get this document"),
        Route::other_methods::<()>("/openapi.json", Permission::Public),
    ]
}

async fn document(_: &Rest, _: &Request, _: &()) -> RestResult<Json<Value>> {
    // The table and the version are constant for the life of the process.
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    Ok(Json(DOCUMENT.get_or_init(|| openapi::document(&ROUTES, SERVER_VERSION)).clone()))
}
