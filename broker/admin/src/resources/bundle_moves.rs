//! Unloading, moving and splitting bundles.

use super::bundles::bundle_in_path;
use super::namespace_path;
use crate::api::ApiError;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{NoContent, RestError, RestResult};
use crate::route::{PUT, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_catalog::DomainMode;
use geminga_broker_cluster::authority;
use geminga_broker_cluster::placement::{BundleError, SplitAt};
use geminga_common::error::Coded as _;
use geminga_common::names::{Bundle, BundleRange, NamespaceName};
use schemars::SchemaGenerator;
use std::collections::HashMap;

const DESTINATION: Query = Query::new(
    "destinationBroker",
    QueryKind::Text,
    "The broker that takes the bundle. The default is the least loaded other one.",
);
const UNLOAD: Query = Query::flag("unload", "Move the new bundles to other brokers.");
const ALGORITHMS: &[&str] = &[
    "range_equally_divide",
    "topic_count_equally_divide",
    "flow_or_qps_equally_divide",
    "specified_positions_divide",
];
const ALGORITHM: Query = Query::new("splitAlgorithmName", QueryKind::OneOf(ALGORITHMS), "Where to split.");

pub(crate) fn routes() -> Vec<Route> {
    let at = namespace_path;
    vec![
        Route::new(PUT, at("/unload"), SuperUser, unload_namespace)
            .doc("Unload or move all bundles of a namespace"),
        Route::new(PUT, at("/{bundle}/unload"), SuperUser, unload)
            .query(&[DESTINATION])
            .doc("Move a bundle to another broker, or unload its topics if there is none"),
        Route::new(PUT, at("/{bundle}/split"), SuperUser, split)
            .query(&[UNLOAD, ALGORITHM])
            .body_schema(SchemaGenerator::subschema_for::<Vec<u32>>, false)
            .doc("Split a bundle; the body holds the hashes for `specified_positions_divide`"),
    ]
}

impl From<BundleError> for RestError {
    fn from(error: BundleError) -> Self {
        let text = format!("{}: {error}", error.code());
        match error {
            BundleError::NoSuchBundle | BundleError::Refused(_) => Self::precondition(text),
            BundleError::UnknownBroker(_) => Self::not_found(text),
            BundleError::NotOwner(member) => ApiError::NotOwner(member).into(),
            BundleError::NoSession | BundleError::Unavailable(_) => ApiError::Unavailable(text).into(),
        }
    }
}

async fn bundle(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult<Bundle> {
    let range = match req.param("bundle") {
        "LARGEST" => largest(rest, namespace).await?,
        "HOT" => {
            return Err(RestError::not_implemented("the bundle name HOT; name a range from the load report"));
        }
        _ => bundle_in_path(rest, req, namespace)?.ok_or_else(RestError::unknown_path)?,
    };
    Ok(Bundle { namespace: namespace.clone(), range })
}

/// The range of the bundle with the most topics.
async fn largest(rest: &Rest, namespace: &NamespaceName) -> RestResult<BundleRange> {
    let topics = rest.namespaces.topics(namespace, DomainMode::All).await?;
    let bundles = rest.namespaces.boundaries().of(namespace).ok_or(BundleError::NoSuchBundle)?;
    let mut counts = HashMap::<BundleRange, usize>::new();
    topics.iter().for_each(|topic| *counts.entry(bundles.bundle_of(topic).range).or_default() += 1);
    Ok(bundles.ranges().max_by_key(|range| counts.get(range).copied()).ok_or(BundleError::NoSuchBundle)?)
}

async fn unload_namespace(rest: &Rest, _: &Request, namespace: &NamespaceName) -> RestResult {
    rest.namespaces.live_policies(namespace)?;
    let bundles = rest.namespaces.boundaries().of(namespace).ok_or(BundleError::NoSuchBundle)?;
    for range in bundles.ranges() {
        rest.balancing.unload(&Bundle { namespace: namespace.clone(), range }, None).await?;
    }
    Ok(NoContent)
}

async fn unload(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult {
    let bundle = bundle(rest, req, namespace).await?;
    let destination = match req.query(DESTINATION).filter(|name| !name.is_empty()) {
        Some(name) => Some(rest.balancing.broker_named(authority(name)).await?.id),
        None => None,
    };
    rest.balancing.unload(&bundle, destination.as_deref()).await?;
    Ok(NoContent)
}

async fn split(rest: &Rest, req: &Request, namespace: &NamespaceName) -> RestResult {
    let bundle = bundle(rest, req, namespace).await?;
    let positions: Vec<u32> = req.body_as()?.unwrap_or_default();
    let at = match req.query(ALGORITHM).filter(|name| !name.is_empty()) {
        Some("specified_positions_divide") => SplitAt::Hashes(positions),
        _ if !positions.is_empty() => {
            return Err(RestError::precondition(
                "boundaries need splitAlgorithmName=specified_positions_divide",
            ));
        }
        None | Some("range_equally_divide") => SplitAt::Middle,
        Some("topic_count_equally_divide") => SplitAt::EqualTopics,
        Some("flow_or_qps_equally_divide") => SplitAt::EqualLoad,
        Some(_) => {
            return Err(RestError::precondition(format!(
                "splitAlgorithmName must be one of {}",
                ALGORITHMS.join(", ")
            )));
        }
    };
    let children = rest.balancing.split(&bundle, at).await?;
    for child in children.iter().filter(|_| req.flag(UNLOAD)) {
        rest.balancing.unload(child, None).await?;
    }
    Ok(NoContent)
}
