//! The name server's routes, and the creation and deletion of topics. A queue is a partition.

use super::context::{Caller, Context};
use super::error::{Refusal, ResponseCode, Result};
use super::frame::Command;
use crate::client::OpenTopic;
use crate::names;
use crate::remoting::reply_topics::is_reply_topic;
use crate::settings::{APPEND_WHEN_DUE, MESSAGE_TYPE, Properties, TopicSettings};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::reserved::RETRY_PREFIX;
use geminga_broker_catalog::{NamespaceError, PartitionedTopicMetadata, Retention, TopicRecord};
use geminga_broker_gateway::GatewayError;
use geminga_broker_gateway::session::Admin;
use geminga_broker_rules::TopicError;
use geminga_common::names::TopicName;
use serde_json::{Value, json};

/// Clients tell queues apart by the broker's name, so all brokers have the same.
pub(super) const BROKER_NAME: &str = "geminga";
/// Producers take the route of this topic for those that do not exist yet.
pub(super) const TEMPLATE_TOPIC: &str = "TBW102";
const TEMPLATE_QUEUES: u32 = 8;
const READ_WRITE: u32 = 6;
/// RocketMQ's default. Broadcasting consumers and seeks rely on it.
pub(super) const RETENTION_MINUTES: i32 = 72 * 60;
const RETENTION: Retention = Retention { time_minutes: RETENTION_MINUTES, size_mb: -1 };

fn broker(cx: &Context) -> Value {
    let address = &cx.peer.deps.address;
    json!({ "cluster": cx.peer.deps.core.config().cluster, "brokerName": BROKER_NAME, "brokerAddrs": { "0": address } })
}

pub(super) fn cluster(cx: &Context) -> Command {
    let name = &cx.peer.deps.core.config().cluster;
    Command::with_json(
        &json!({ "brokerAddrTable": { BROKER_NAME: broker(cx) }, "clusterAddrTable": { name: [BROKER_NAME] } }),
    )
}

/// The partition count that the namespace prescribes for new topics. Fails if it does not create topics on first use.
fn automatic_count(caller: &Caller, topic: &OpenTopic) -> Result<Option<u32>> {
    let rule =
        caller.client.deps.core.catalog().auto_creation(topic.name.namespace()).ok().filter(|it| it.allowed);
    let missing = || {
        ResponseCode::TopicNotFound
            .with(format!("topic {} does not exist, and is not created on first use", topic.name))
    };
    Ok(rule.ok_or_else(missing)?.partitions)
}

/// `None` if the topic does not exist.
pub(super) async fn queue_count(topic: &OpenTopic) -> Result<Option<u32>> {
    match topic.handle.partitions(false).await {
        Err(GatewayError::TopicNotFound(_)) => Ok(None),
        count => Ok(Some(count?.max(1))),
    }
}

pub(super) async fn route(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let name = request.fields.get("topic");
    if is_reply_topic(cx, name) {
        return Ok(route_of(cx, 1, READ_WRITE));
    }
    let topic = caller.topic(name)?;
    let (queues, permissions) = if name == TEMPLATE_TOPIC {
        (automatic_count(caller, &topic)?.unwrap_or(TEMPLATE_QUEUES), READ_WRITE | 1)
    } else {
        // The first heartbeat creates a retry topic. Without a route now, the client would find it only after 30 s.
        let count = queue_count(&topic).await?.or(name.starts_with(RETRY_PREFIX).then_some(1));
        (
            count.ok_or_else(|| {
                ResponseCode::TopicNotFound.with(format!("topic {} does not exist", topic.name))
            })?,
            READ_WRITE,
        )
    };
    Ok(route_of(cx, queues, permissions))
}

/// Anyone may have it. A producer whose login has failed then sends, and so learns the reason.
pub(super) fn default_template(cx: &Context) -> Command {
    route_of(cx, TEMPLATE_QUEUES, READ_WRITE | 1)
}

fn route_of(cx: &Context, queues: u32, permissions: u32) -> Command {
    let queues = json!({
        "brokerName": BROKER_NAME, "readQueueNums": queues, "writeQueueNums": queues, "perm": permissions, "topicSysFlag": 0,
    });
    Command::with_json(
        &json!({ "brokerDatas": [broker(cx)], "queueDatas": [queues], "filterServerTable": {} }),
    )
}

/// A retry topic has only one group, whose subscription keeps its messages.
fn needs_retention(caller: &Caller, topic: &OpenTopic) -> bool {
    !topic.name.local().starts_with(RETRY_PREFIX) && !caller.client.session.keeps_entries(&topic.name)
}

/// Gives an existing topic RocketMQ's retention and handling of delays, when Remoting first uses it.
pub(super) async fn adopt(caller: &Caller, topic: &OpenTopic) -> Result<()> {
    if !topic.handle.properties()?.contains_key(APPEND_WHEN_DUE) && needs_retention(caller, topic) {
        let retain = |record: &mut TopicRecord| {
            record.policies.retention.get_or_insert(RETENTION);
            Ok(())
        };
        let updated = admin(caller, topic, TopicOperation::Lookup)?
            .namespaces()
            .update_topic_record(&topic.name, retain)
            .await;
        updated.map_err(|error| TopicError::namespace(&topic.name, error))?;
    }
    Ok(topic.handle.default_property(APPEND_WHEN_DUE, "true").await?)
}

/// Does nothing if the topic exists.
async fn store(
    caller: &Caller,
    admin: &Admin,
    topic: &OpenTopic,
    queues: u32,
    mut properties: Properties,
) -> Result<()> {
    properties.insert(APPEND_WHEN_DUE.to_owned(), "true".to_owned());
    let metadata = PartitionedTopicMetadata::new(queues, None, properties);
    let mut record = TopicRecord::default();
    record.policies.retention = Some(RETENTION);
    let record = Some(&record).filter(|_| needs_retention(caller, topic));
    match admin.namespaces().create_partitioned_record(&topic.name, &metadata, record).await {
        Ok(()) | Err(NamespaceError::TopicExists(_)) => Ok(()),
        Err(error) => Err(TopicError::namespace(&topic.name, error).into()),
    }
}

fn admin(caller: &Caller, topic: &OpenTopic, operation: TopicOperation) -> Result<Admin> {
    Ok(caller.client.session.admin(Permission::Topic(operation), &Resource::Topic(topic.name.clone()))?)
}

/// Creates a missing topic for a producer, which has assumed the smaller of `wanted` and the template's queue count.
pub(super) async fn ensure(caller: &Caller, topic: &OpenTopic, wanted: u32) -> Result<()> {
    if queue_count(topic).await?.is_none() {
        let queues = automatic_count(caller, topic)?.unwrap_or(wanted.clamp(1, TEMPLATE_QUEUES));
        admin(caller, topic, TopicOperation::Produce)?;
        store(caller, &admin(caller, topic, TopicOperation::AutoCreate)?, topic, queues, Properties::new())
            .await
    } else {
        admin(caller, topic, TopicOperation::Produce)?;
        adopt(caller, topic).await
    }
}

/// Creates a group's retry or dead-letter topic, as RocketMQ does even if it creates no other topic.
pub(super) async fn ensure_for_group(
    caller: &Caller,
    topic: &OpenTopic,
    operation: TopicOperation,
) -> Result<()> {
    if !topic.has_publisher() && queue_count(topic).await?.is_none() {
        store(caller, &admin(caller, topic, operation)?, topic, 1, Properties::new()).await?;
    }
    Ok(())
}

pub(super) async fn create(caller: &Caller, request: &Command) -> Result<Command> {
    let fields = &request.fields;
    let invalid = |text: &str| ResponseCode::InvalidParameter.with(text);
    let topic = caller.topic(fields.get("topic"))?;
    let queues = fields.required::<u32>("writeQueueNums")?;
    let namespace = Resource::Namespace(topic.name.namespace().clone());
    let admin =
        caller.client.session.admin(Permission::Namespace(NamespaceOperation::CreateTopic), &namespace)?;
    if fields.required::<u32>("readQueueNums")? != queues
        || fields.required::<u32>("perm")? & READ_WRITE != READ_WRITE
    {
        return Err(invalid("all queues of a topic can be read and written"));
    }
    let attribute = |text: &str| {
        let kind = text
            .strip_prefix("+message.type=")
            .ok_or_else(|| invalid("the only attribute is message.type"))?;
        Ok::<_, Refusal>((MESSAGE_TYPE.to_owned(), kind.to_owned()))
    };
    let mut properties: Properties = fields
        .get("attributes")
        .split(',')
        .filter(|it| !it.is_empty())
        .map(attribute)
        .collect::<Result<_>>()?;
    properties.retain(|_, kind| kind != "MIXED");
    TopicSettings::parse(properties.clone())?;
    store(caller, &admin, &topic, queues, properties.clone()).await?;
    let count = queue_count(&topic).await?;
    let stored = topic.handle.properties()?;
    if count != Some(queues) || properties.iter().any(|(name, value)| stored.get(name) != Some(value)) {
        return Err(invalid(
            "the topic exists with another queue count or message type. Change it through the REST API",
        ));
    }
    Ok(Command::default())
}

/// The topics of the caller's namespace that a RocketMQ client can name.
pub(super) async fn all(caller: &Caller) -> Result<Vec<TopicName>> {
    let client = &caller.client;
    let mut topics = client.session.base_topics(&client.default_namespace).await?;
    topics.retain(|topic| names::is_valid_topic(topic.local()));
    Ok(topics)
}

pub(super) async fn list(caller: &Caller) -> Result<Command> {
    let topics = all(caller).await?;
    Ok(Command::with_json(&json!({ "topicList": Vec::from_iter(topics.iter().map(TopicName::local)) })))
}

pub(super) async fn existing_queue_count(topic: &OpenTopic) -> Result<u32> {
    let missing = || ResponseCode::TopicNotFound.with(format!("topic {} does not exist", topic.name));
    queue_count(topic).await?.ok_or_else(missing)
}

pub(super) async fn config(caller: &Caller, request: &Command) -> Result<Command> {
    let topic = caller.topic(request.fields.get("topic"))?;
    let queues = existing_queue_count(&topic).await?;
    let kind = topic.handle.properties()?.remove(MESSAGE_TYPE).unwrap_or_else(|| "MIXED".to_owned());
    Ok(Command::with_json(&json!({
        "topicName": topic.resource.name, "readQueueNums": queues, "writeQueueNums": queues, "perm": READ_WRITE,
        "topicFilterType": "SINGLE_TAG", "topicSysFlag": 0, "order": false, "attributes": { "message.type": kind },
    })))
}

/// As in RocketMQ, it succeeds if the topic does not exist. Clients ask both the broker and the name server.
pub(super) async fn delete(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let topic = caller.topic(request.fields.get("topic"))?;
    let is_partitioned =
        admin(caller, &topic, TopicOperation::Delete)?.namespaces().partitioned(&topic.name).is_some();
    match cx.topic_changes.delete(&caller.client.session, &topic.name, is_partitioned).await {
        Ok(()) | Err((404, _)) => Ok(Command::default()),
        Err((401 | 403, reason)) => Err(ResponseCode::NoPermission.with(reason)),
        Err((_, reason)) => Err(ResponseCode::SystemError.with(reason)),
    }
}
