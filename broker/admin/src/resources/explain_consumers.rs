//! The routes of `explain` that start at a consumer instead of a topic: a group, a channel, a queue or a session.

use super::explain::diagnose;
use super::inventory::{NAME, ack_progress, find};
use super::namespace_path;
use super::queues::{Host, failure};
use crate::api::ApiError;
use crate::concurrent::try_buffered;
use crate::every_broker::{self, TIMEOUT};
use crate::explain::{self, remark};
use crate::extract::{Extract as _, KnownNamespace};
use crate::fan_out::FanOut;
use crate::figures::listed_name;
use crate::human::count;
use crate::request::Request;
use crate::response::{Json, RestError, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use geminga_api::inventory::{AmqpQueue, MqttSession};
use geminga_api::{Diagnosis, Finding, Severity};
use geminga_broker_amqp::Queues;
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::reserved::AMQP_SUBSCRIPTION;
use geminga_broker_gateway::groups::{Detail, GroupQuery};
use geminga_broker_gateway::inventory::AckProgress;
use geminga_common::error::Code;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};
use std::collections::BTreeSet;

/// The most topics of one group that are explained.
const TOPICS_MAX: usize = 50;
const CONCURRENCY: usize = 8;

pub(crate) fn routes() -> Vec<Route> {
    let read = Permission::Namespace(NamespaceOperation::GetTopics);
    let admin = Permission::TenantAdmin;
    vec![
        Route::new(GET, namespace_path("/groups/{subscription}/explain"), read, group).doc(
            "Explain the groups, channels and subscriptions of one name in all topics (Geminga extension)",
        ),
        Route::new(GET, namespace_path("/groups/{subscription}/localTopics"), read, local_topics)
            .doc("List this broker's topics that have a subscription of this name (Geminga extension)"),
        Route::new(GET, namespace_path("/amqpQueues/explain"), admin, queue)
            .query(&[NAME])
            .doc("Say why an AMQP queue grows or gets nothing (Geminga extension)"),
        Route::new(GET, namespace_path("/mqttSessions/explain"), admin, session)
            .query(&[NAME])
            .doc("Say why an MQTT session gets nothing (Geminga extension)"),
    ]
}

fn may_explain(rest: &Rest, topic: &TopicName) -> bool {
    rest.session.allows(Permission::Topic(TopicOperation::GetStats), &Resource::Topic(topic.clone()))
}

async fn subscribed_here(
    rest: &Rest,
    namespace: &NamespaceName,
    name: &SubscriptionName,
) -> BTreeSet<String> {
    let (loaded, unloaded) = rest.backend.0.reported_topics(Some(namespace)).await;
    let stored = unloaded.topics.iter().filter(|topic| topic.subscriptions.iter().any(|it| it.name == *name));
    let mut topics: Vec<_> = stored.map(|topic| topic.name.clone()).collect();
    let each = rest.backend.0.snapshot_each(loaded, |topic, snapshot| {
        topics.extend(snapshot.subscriptions.iter().any(|it| it.name == *name).then(|| topic.clone()));
    });
    each.await;
    let topics = topics.iter().map(|topic| listed_name(&rest.namespaces, topic));
    topics.filter(|topic| may_explain(rest, topic)).map(|topic| topic.to_string()).collect()
}

async fn local_topics(
    rest: &Rest,
    req: &Request,
    namespace: &KnownNamespace,
) -> RestResult<Json<BTreeSet<String>>> {
    Ok(Json(subscribed_here(rest, &namespace.name, &req.subscription()?).await))
}

/// The topics with a subscription or Kafka group of this name, and whether there is such a Kafka group.
async fn topics_of(
    rest: &Rest,
    req: &Request,
    namespace: &NamespaceName,
) -> RestResult<(Vec<TopicName>, bool)> {
    let name = req.subscription()?;
    let mut topics = BTreeSet::new();
    let target = format!("/{}/localTopics", req.segments[..req.segments.len() - 1].join("/"));
    for (member, answer) in
        every_broker::ask(rest, &target, TIMEOUT, subscribed_here(rest, namespace, &name)).await?
    {
        let code = Code::BROKER_UNREACHABLE;
        topics
            .extend(answer.map_err(|reason| {
                ApiError::Unavailable(format!("{code}: broker {}: {reason}", member.id))
            })?);
    }
    let query = GroupQuery { group: Some(name.to_string()), topic: None, detail: Detail::Offsets };
    let groups =
        rest.backend.0.groups().query(namespace, query).await.map_err(crate::api::groups_unavailable)?;
    let read =
        groups.iter().flat_map(|group| &group.partitions).map(|it| listed_name(&rest.namespaces, &it.topic));
    topics.extend(read.filter(|topic| may_explain(rest, topic)).map(|topic| topic.to_string()));
    Ok((topics.iter().map(|it| TopicName::parse(it)).collect::<Result<_, _>>()?, !groups.is_empty()))
}

/// Empty if the topic or its subscription does not exist.
async fn of_topic(
    rest: &Rest,
    topic: &TopicName,
    only: Option<&SubscriptionName>,
) -> RestResult<Vec<Finding>> {
    match Box::pin(diagnose(rest, Some(FanOut::new(rest)), topic, only, true)).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        diagnosis => Ok(diagnosis?.findings),
    }
}

async fn group(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<Diagnosis>> {
    let name = &req.subscription()?;
    let (topics, is_group) = topics_of(rest, req, &namespace.name).await?;
    let parts: Vec<_> =
        topics.iter().take(TOPICS_MAX).map(|topic| of_topic(rest, topic, Some(name))).collect();
    let mut findings = Vec::new();
    for (topic, part) in topics.iter().zip(try_buffered(CONCURRENCY, parts).await?) {
        findings.extend(
            part.into_iter()
                .map(|it| Finding { text: format!("Topic {}: {}", topic.local(), it.text), ..it }),
        );
    }
    explain::sort_by_severity(&mut findings);
    if topics.len() > TOPICS_MAX {
        let text =
            format!("The other {} were not checked.", count((topics.len() - TOPICS_MAX) as u64, "topic"));
        findings.push(remark("topics_not_checked", text));
    } else if findings.is_empty() && is_group {
        findings.push(remark(
            "group_without_topics",
            format!("Consumer group {name} has no offset and no assignment."),
        ));
    } else if findings.is_empty() {
        let code = Code::SUBSCRIPTION_NOT_FOUND;
        let namespace = &namespace.name;
        return Err(RestError::not_found(format!(
            "{code}: {namespace} has no group, channel or subscription {name}"
        )));
    }
    Ok(Json(Diagnosis { findings }))
}

/// Adds the problems of the topic that stores the messages. Those that its consumers cause are already described.
async fn with_topic(
    rest: &Rest,
    mut findings: Vec<Finding>,
    topic: Option<TopicName>,
    only: Option<&SubscriptionName>,
) -> RestResult<Json<Diagnosis>> {
    if let Some(topic) = topic {
        let is_new = |it: &Finding| {
            it.severity >= Severity::Warning
                && it.cause != "no_consumer"
                && (only.is_some() || it.subscription.is_none())
        };
        findings.extend(of_topic(rest, &topic, only).await?.into_iter().filter(is_new));
    }
    explain::sort_by_severity(&mut findings);
    Ok(Json(Diagnosis { findings }))
}

async fn queue(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<Diagnosis>> {
    let queue = find::<AmqpQueue>(rest, req, namespace).await?;
    let Host(host) = Host::extract(rest, req).await?;
    let bindings = Queues(&host).bindings(&queue.name).await.map_err(failure)?;
    let progress = match queue.unacked {
        Some(1..) if queue.arguments.get("x-queue-type").is_none_or(|kind| kind != "stream") => {
            ack_progress(rest, namespace, &queue).await
        }
        _ => Some(AckProgress::default()),
    };
    let findings = explain::inventory::with_progress(progress, |progress| {
        explain::inventory::queue(&namespace.name, &queue, bindings, progress)
    });
    let topic = queue.topic.as_deref().map(TopicName::parse).transpose()?;
    with_topic(rest, findings, topic, Some(&SubscriptionName::parse(AMQP_SUBSCRIPTION)?)).await
}

async fn session(rest: &Rest, req: &Request, namespace: &KnownNamespace) -> RestResult<Json<Diagnosis>> {
    let session = find::<MqttSession>(rest, req, namespace).await?;
    let progress = match session.in_flight {
        0 => Some(AckProgress::default()),
        _ => ack_progress(rest, namespace, &session).await,
    };
    let findings = explain::inventory::with_progress(progress, |progress| {
        explain::inventory::session(&namespace.name, &session, progress)
    });
    with_topic(
        rest,
        findings,
        Some(TopicName::new(Domain::Persistent, namespace.name.clone(), "mqtt")?),
        None,
    )
    .await
}
