//! The routes of `explain` and `doctor`. Pulsar has neither.

use super::groups::WITH_GROUPS;
use super::topic_path;
use super::topics::{each_target, is_partition};
use crate::api::ApiError;
use crate::every_broker::{self, LOCAL};
use crate::explain::{self, doctor};
use crate::extract::KnownTopic;
use crate::fan_out::FanOut;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::Diagnosis;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_common::names::{SubscriptionName, TopicName};

const SUBSCRIPTION: Query =
    Query::new("subscription", QueryKind::Text, "Explain only this subscription or consumer group.");

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET, topic_path("/explain"), Permission::Topic(TopicOperation::GetStats), explain_topic)
            .query(&[SUBSCRIPTION, WITH_GROUPS])
            .doc("Say why consumers get nothing, producers are slow or data stays (Geminga extension)"),
        Route::new(GET, "/admin/v2/doctor", Permission::SuperUser, check_cluster)
            .query(&[LOCAL])
            .doc("Check the brokers, bookies and topics (Geminga extension)"),
    ]
}

async fn explain_topic(
    rest: &Rest,
    req: &Request,
    KnownTopic(topic): &KnownTopic,
) -> RestResult<Json<Diagnosis>> {
    let subscription = req.query(SUBSCRIPTION).map(SubscriptionName::parse).transpose()?;
    diagnose(rest, None, topic, subscription.as_ref(), req.flag(WITH_GROUPS)).await.map(Json)
}

/// Explains a topic, or only its subscription or consumer group of one name. Without `reach`, a non-partitioned topic
/// of another broker is answered with a redirect.
pub(super) async fn diagnose<'a>(
    rest: &'a Rest,
    reach: Option<FanOut<'a>>,
    topic: &TopicName,
    only: Option<&'a SubscriptionName>,
    with_groups: bool,
) -> RestResult<Diagnosis> {
    let parts = each_target(rest, topic, |owners, target| async move {
        match reach.unwrap_or(owners).explain(&target, only).await {
            Ok(part) => Ok(Some(part.findings)),
            Err(ApiError::SubscriptionNotFound { .. }) => Ok(None),
            Err(ApiError::TopicNotFound(_)) if is_partition(rest, &target) => {
                Ok(only.is_none().then(Vec::new))
            }
            Err(ApiError::Unavailable(reason) | ApiError::Internal(reason)) => {
                Ok(Some(vec![explain::unavailable(&target, &reason)]))
            }
            Err(error) => Err(error.into()),
        }
    });
    let mut parts: Vec<_> = parts.await?.into_iter().flatten().collect();
    if with_groups {
        let groups = explain::groups::explain(&rest.backend, topic, only).await;
        parts.extend((!groups.is_empty()).then_some(groups));
    }
    match only.cloned() {
        Some(subscription) if parts.is_empty() => {
            Err(RestError::from(ApiError::SubscriptionNotFound { topic: topic.clone(), subscription }))
        }
        _ => Ok(explain::merge(topic, parts)),
    }
}

async fn check_cluster(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<Diagnosis>> {
    let local = doctor::this_broker(rest, |rest, topic| Box::pin(FanOut::new(rest).explain(topic, None)));
    if req.flag(LOCAL) {
        return Ok(Json(local.await));
    }
    let brokers = every_broker::ask(rest, "/admin/v2/doctor?local=true", doctor::BROKER_TIMEOUT, local);
    let bookies = async {
        match rest.backend.0.cluster().bookie_admin() {
            Some(admin) => super::bookies::describe_all(admin).await,
            None => Ok(Vec::new()),
        }
    };
    let leader = async { Ok(rest.backend.0.cluster().leader().await?) };
    let size = async {
        let Some(admin) = rest.backend.0.cluster().bookie_admin() else { return Ok(None) };
        Ok(admin.metadata.size().await.map_err(|error| ApiError::Unavailable(error.to_string()))?)
    };
    let scrubs = async { Ok(rest.backend.0.cluster().scrub_reports().await.unwrap_or_default()) };
    let access = async {
        let (access, streams) =
            tokio::join!(explain::access::findings(rest), explain::streams::findings(rest));
        Ok([access, streams].concat())
    };
    let (brokers, bookies, leader, size, scrubs, access) = tokio::join!(
        in_time(brokers),
        in_time(bookies),
        in_time(leader),
        in_time(size),
        in_time(scrubs),
        in_time(access)
    );
    let members = rest.forwarder.core.peers().all().iter().map(|peer| peer.as_ref().into()).collect();
    let mut findings = explain::links::explain(&rest.balancing.link_reports(), &members);
    // The other reads report a failure of the metadata store.
    let scrubs = scrubs.unwrap_or_default();
    let is_replicated = rest.backend.0.cluster().bookie_admin().is_some();
    findings.extend(explain::scrub::findings(&scrubs, is_replicated, rest.backend.0.clock().wall_ms()));
    findings.extend(access.unwrap_or_else(|_| vec![explain::access::unchecked()]));
    Ok(Json(doctor::cluster(brokers, bookies, leader, size, findings)))
}

async fn in_time<T>(read: impl Future<Output = RestResult<T>>) -> RestResult<T> {
    let late = |_| ApiError::Unavailable("it did not answer in time".to_owned());
    tokio::time::timeout(doctor::TIMEOUT, read).await.map_err(late)?
}
