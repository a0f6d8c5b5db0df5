//! Backlog quotas of namespaces and topics.

use super::applied_policies::APPLIED;
use super::{namespace_path, topic_path};
use crate::extract::{Extract, KnownNamespace, PolicyTopic};
use crate::query::{Query, QueryKind};
use crate::record_schemas::{BacklogQuotas, Stored};
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, Refused, RestError, RestResult};
use crate::route::{ANY, DELETE, GET, POST, Route};
use crate::state::Rest;
use geminga_broker_auth::{Permission, PolicyOperation};
use geminga_broker_catalog::kafka_configs::own_retention;
use geminga_broker_catalog::{
    BacklogQuota, BacklogQuotaType, NamespaceError, Policies, QuotaPolicy, Retention, TopicRecord,
};
use geminga_common::names::{NamespaceName, TopicName};
use serde_json::Value;

const QUOTA_TYPE: Query = Query::new(
    "backlogQuotaType",
    QueryKind::OneOf(&["destination_storage", "message_age"]),
    "The limited quantity; destination_storage by default.",
);

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{NamespacePolicy, TopicPolicy};
    let read = PolicyOperation::Read("backlogQuota");
    let write = PolicyOperation::Write("backlogQuota");
    let namespace = namespace_path("/backlogQuota");
    let topic = topic_path("/backlogQuota|backlogQuotaMap");
    vec![
        Route::new(GET, namespace_path("/backlogQuotaMap"), NamespacePolicy(read), of_namespace)
            .doc("Get the backlog quotas of a namespace"),
        Route::new(POST, &namespace, NamespacePolicy(write), set_on_namespace)
            .query(&[QUOTA_TYPE])
            .optional_body::<Stored<BacklogQuota>>()
            .doc("Set a backlog quota of a namespace"),
        Route::new(DELETE, &namespace, NamespacePolicy(write), remove_from_namespace)
            .query(&[QUOTA_TYPE])
            .doc("Remove a backlog quota of a namespace"),
        Route::new(ANY, &namespace, NamespacePolicy(read), wrong_method::<NamespaceName>),
        Route::new(GET, &topic, TopicPolicy(read), of_topic)
            .query(&[APPLIED])
            .doc("Get the backlog quotas of a topic"),
        Route::new(POST, &topic, TopicPolicy(write), set_on_topic)
            .query(&[QUOTA_TYPE])
            .optional_body::<Stored<BacklogQuota>>()
            .doc("Set a backlog quota of a topic"),
        Route::new(DELETE, &topic, TopicPolicy(write), remove_from_topic)
            .query(&[QUOTA_TYPE])
            .doc("Remove a backlog quota of a topic"),
        Route::new(ANY, &topic, TopicPolicy(read), wrong_method::<PolicyTopic>),
    ]
}

/// Handles an unsupported HTTP method with 405. An invalid quota type is reported first.
async fn wrong_method<A: Extract>(_: &Rest, req: &Request, _: &A) -> RestResult<Refused> {
    quota_type(req)?;
    Err(RestError::wrong_method())
}

async fn of_namespace(
    _: &Rest,
    _: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Json<Stored<BacklogQuotas>>> {
    Ok(Json(Stored(namespace.policies.backlog_quota_map.clone())))
}

async fn set_on_namespace(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    change_namespace(rest, name, quota_type(req)?, checked_quota(req, &format!("namespace[{name}]"))?).await
}

async fn remove_from_namespace(rest: &Rest, req: &Request, name: &NamespaceName) -> RestResult {
    change_namespace(rest, name, quota_type(req)?, None).await
}

async fn change_namespace(
    rest: &Rest,
    name: &NamespaceName,
    kind: BacklogQuotaType,
    quota: Option<BacklogQuota>,
) -> RestResult {
    let change = |policies: &mut Policies| {
        rest.audit_values(policies.backlog_quota_map.get(&kind), quota.as_ref());
        if let Some(quota) = &quota {
            check_retention(quota, policies.retention_policies)?;
            policies.backlog_quota_map.insert(kind, quota.clone());
        } else {
            policies.backlog_quota_map.remove(&kind);
        }
        Ok(())
    };
    rest.namespaces.update_policies(name, change).await?;
    Ok(NoContent)
}

async fn of_topic(
    rest: &Rest,
    req: &Request,
    PolicyTopic(topic): &PolicyTopic,
) -> RestResult<Json<Stored<BacklogQuotas>>> {
    let mut quotas = BacklogQuotas::new();
    if req.flag(APPLIED) {
        quotas.clone_from(&rest.namespaces.live_policies(topic.namespace())?.backlog_quota_map);
    }
    quotas.extend(rest.namespaces.topic_record(topic).unwrap_or_default().policies.backlog_quotas.clone());
    Ok(Json(Stored(quotas)))
}

async fn set_on_topic(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    change_topic(rest, topic, quota_type(req)?, checked_quota(req, &format!("topic[{topic}]"))?).await
}

async fn remove_from_topic(rest: &Rest, req: &Request, PolicyTopic(topic): &PolicyTopic) -> RestResult {
    change_topic(rest, topic, quota_type(req)?, None).await
}

async fn change_topic(
    rest: &Rest,
    topic: &TopicName,
    kind: BacklogQuotaType,
    quota: Option<BacklogQuota>,
) -> RestResult {
    let policies = rest.namespaces.live_policies(topic.namespace())?;
    let change = |record: &mut TopicRecord| {
        rest.audit_values(record.policies.backlog_quotas.get(&kind), quota.as_ref());
        match &quota {
            Some(quota) => {
                let of_namespace = policies.retention_policies;
                check_retention(quota, own_retention(record, of_namespace).or(of_namespace))?;
                record.policies.backlog_quotas.insert(kind, quota.clone());
            }
            None => drop(record.policies.backlog_quotas.remove(&kind)),
        }
        Ok(())
    };
    rest.namespaces.update_topic_record(topic, change).await?;
    Ok(NoContent)
}

fn quota_type(req: &Request) -> Result<BacklogQuotaType, RestError> {
    match req.query(QUOTA_TYPE).unwrap_or("destination_storage") {
        "destination_storage" => Ok(BacklogQuotaType::DestinationStorage),
        "message_age" => Ok(BacklogQuotaType::MessageAge),
        other => Err(RestError::not_found(format!(
            "invalid backlogQuotaType '{other}'. Use destination_storage or message_age."
        ))),
    }
}

fn checked_quota(req: &Request, owner: &str) -> Result<Option<BacklogQuota>, RestError> {
    let Some(value) = req.json()? else {
        return Ok(None);
    };
    let known = |policy: &Value| serde_json::from_value::<QuotaPolicy>(policy.clone()).is_ok();
    if !value.get("policy").is_some_and(known) {
        // Pulsar reads an unknown policy name as null, so unknown and missing names get the same error.
        return Err(RestError::bad_request(format!(
            "Set {owner} backlog quota failed because the data validation failed. the attribute policy cannot be null"
        )));
    }
    typed(value).map(Some)
}

/// Refuses a backlog quota that is not below the retention limits, as Pulsar does.
fn check_retention(quota: &BacklogQuota, retention: Option<Retention>) -> Result<(), NamespaceError> {
    let Some(retention) = retention else {
        return Ok(());
    };
    let refused = "Backlog Quota exceeds configured retention quota for namespace. Please increase retention quota and retry";
    let size = retention.size_mb > 0 && (quota.limit_size < 0 || quota.limit_size >= retention.size_mb << 20);
    let time = retention.time_minutes > 0 && quota.limit_time >= retention.time_minutes.saturating_mul(60);
    if size || time { Err(NamespaceError::Refused(refused)) } else { Ok(()) }
}
