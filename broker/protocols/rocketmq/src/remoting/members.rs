//! Heartbeats, the members of groups, and queue locks.

use super::consumer::{Consumer, Membership, Resets, Subscription, selector};
use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::topics::{BROKER_NAME, ensure_for_group};
use crate::groups::{Answer, Description, Event, GroupLink, Member, Queue, Request};
use crate::names;
use crate::settings::{self, BROADCAST, CONSUME};
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_catalog::reserved::RETRY_PREFIX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const MEMBERS_CHANGED: i32 = 40;
/// The group of the producer that each Java client has for its own use.
const INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";
const BODY_BYTES_MAX: usize = 1 << 20;
const GROUPS_MAX: usize = 1024;
const CLIENT_ID_BYTES_MAX: usize = 255;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Heartbeat {
    #[serde(rename = "clientID")]
    client_id: String,
    producer_data_set: Option<Vec<Group>>,
    consumer_data_set: Option<Vec<Group>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    group_name: String,
    #[serde(default)]
    subscription_data_set: Option<Vec<Subscribed>>,
    /// Names, or in some clients numbers.
    #[serde(default)]
    consume_type: Value,
    #[serde(default)]
    message_model: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Subscribed {
    topic: String,
    sub_string: Option<String>,
    expression_type: Option<String>,
    /// A number, or one as text.
    #[serde(default)]
    sub_version: Value,
}

impl Subscribed {
    fn selector(&self) -> Result<Option<String>> {
        selector(
            self.expression_type.as_deref().unwrap_or_default(),
            self.sub_string.as_deref().unwrap_or_default(),
        )
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Locking {
    consumer_group: String,
    client_id: String,
    mq_set: Vec<NamedQueue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NamedQueue {
    topic: String,
    queue_id: u32,
}

pub(super) fn body<T: DeserializeOwned>(request: &Command) -> Result<T> {
    ResponseCode::InvalidParameter.unless(request.body.len() <= BODY_BYTES_MAX, "the body exceeds 1 MiB")?;
    serde_json::from_slice(&request.body)
        .map_err(|error| ResponseCode::InvalidParameter.with(format!("invalid body: {error}")))
}

fn check_client_id(id: &str) -> Result<()> {
    ResponseCode::InvalidParameter
        .unless((1..=CLIENT_ID_BYTES_MAX).contains(&id.len()), "a client id has 1 to 255 bytes")
}

fn check_consume(caller: &Caller, topic: &str, group: &str) -> Result<()> {
    let resource = Resource::Subscription(caller.topic(topic)?.name.clone(), names::group(group)?);
    Ok(caller.client.session.check(Permission::Topic(TopicOperation::Consume), &resource)?)
}

/// One group that is refused does not affect the client's others.
pub(super) async fn heartbeat(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let Heartbeat { client_id, producer_data_set, consumer_data_set } = body(request)?;
    let mut result = Ok(());
    check_client_id(&client_id)?;
    for group in producer_data_set.into_iter().flatten().filter(|it| it.group_name != INNER_PRODUCER) {
        result = result.and(cx.add_producer(caller, &group.group_name));
    }
    for group in consumer_data_set.into_iter().flatten() {
        let description = Description {
            address: cx.remote.clone(),
            version: request.version,
            is_pulling: group.consume_type == "CONSUME_ACTIVELY",
            is_broadcasting: group
                .message_model
                .as_str()
                .is_some_and(|it| it.eq_ignore_ascii_case("BROADCASTING")),
        };
        result = result.and(join(cx, caller, &client_id, group, description).await);
    }
    // Only from a successful response does a client learn that the broker supports SQL filters.
    result.unwrap_or_else(|refusal| cx.warn(request.code, &refusal));
    Ok(Command::default())
}

/// A member is given queues, so it must be allowed to read all its topics, except the retry topic.
async fn join(
    cx: &Context,
    caller: &Caller,
    client_id: &str,
    Group { group_name: group, subscription_data_set, .. }: Group,
    description: Description,
) -> Result<()> {
    let retry_topic = format!("{RETRY_PREFIX}{group}");
    let subscribed = subscription_data_set.unwrap_or_default();
    let has_retries = subscribed.iter().any(|it| it.topic == retry_topic);
    let mut checked = subscribed.iter().filter(|it| it.topic != retry_topic || subscribed.len() == 1);
    let allowed = checked.try_for_each(|it| check_consume(caller, &it.topic, &group));
    if allowed.is_err() || subscribed.is_empty() {
        caller.consumers.lock().remove(&group);
        return allowed;
    }
    let known =
        caller.consumer(&group).map(|it| it.membership.clone()).filter(|it| it.client_id == client_id);
    ResponseCode::SystemBusy.unless(
        known.is_some() || caller.consumers.lock().len() < GROUPS_MAX,
        "a connection may have 1024 consumer groups",
    )?;
    let configured = settings::of_group(&cx.peer.deps.core, &caller.client.default_namespace, &group);
    let refusal = if settings::is_off(&configured, CONSUME) {
        Some("the group's consumeEnable is false")
    } else {
        let is_refused = description.is_broadcasting && settings::is_off(&configured, BROADCAST);
        is_refused.then_some("the group's consumeBroadcastEnable is false")
    };
    let membership = known.unwrap_or_else(|| new_membership(cx, caller, &group, client_id, description));
    let subscription = |it: Subscribed| {
        let version =
            it.sub_version.as_i64().or_else(|| it.sub_version.as_str()?.parse().ok()).unwrap_or(i64::MAX);
        let selector = it.selector().map_err(|refusal| refusal.1);
        (it.topic, Subscription { version, selector })
    };
    let subscriptions = HashMap::from_iter(subscribed.into_iter().map(subscription));
    caller
        .consumers
        .lock()
        .insert(group, Arc::new(Consumer { membership, has_retries, refusal, subscriptions }));
    if has_retries {
        ensure_for_group(caller, &*caller.topic(&retry_topic)?, TopicOperation::Lookup).await?;
    }
    Ok(())
}

fn new_membership(
    cx: &Context,
    caller: &Caller,
    group: &str,
    client_id: &str,
    description: Description,
) -> Arc<Membership> {
    let notices = cx.notices.clone();
    let changed = Command::one_way(MEMBERS_CHANGED).with("consumerGroup", group);
    let resets = Arc::<Resets>::default();
    let received = resets.clone();
    let on_event = Box::new(move |event| match event {
        // A client that misses this asks by itself within 20 s.
        Event::MembersChanged => drop(notices.try_send((changed.clone(), None))),
        Event::Reset(topic, offsets) => received.add(topic, offsets),
        Event::Reply(..) => {}
    });
    let member = Member { id: client_id.to_owned(), description, on_event };
    let link = GroupLink::new(&cx.peer.deps.core, &caller.client.default_namespace, group, Some(member));
    Arc::new(Membership { link, client_id: client_id.to_owned(), is_orderly: false.into(), resets })
}

pub(super) async fn unregister(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let _after_commits = cx.commits.write().await;
    caller.client.producer_groups.lock().remove(request.fields.get("producerGroup"));
    caller.consumers.lock().remove(request.fields.get("consumerGroup"));
    Ok(Command::default())
}

pub(super) async fn call(caller: &Caller, group: &str, request: Request) -> Result<Answer> {
    let client = &caller.client;
    Ok(match caller.consumer(group).map(|it| it.membership.clone()) {
        Some(membership) => membership.link.call(request).await?,
        None => {
            GroupLink::new(&client.deps.core, &client.default_namespace, group, None).call(request).await?
        }
    })
}

/// A client that has reconnected and sent no heartbeat yet gets an error, and so keeps its queues.
pub(super) async fn list(caller: &Caller, request: &Command) -> Result<Command> {
    let group = request.fields.get("consumerGroup");
    let members = if caller.consumer(group).is_some() {
        call(caller, group, Request::Members).await?.members
    } else {
        Vec::new()
    };
    ResponseCode::SystemError.unless(!members.is_empty(), "the client is not a member of this group yet")?;
    Ok(Command::with_json(&json!({ "consumerIdList": members })))
}

pub(super) async fn lock(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    is_locking: bool,
) -> Result<Command> {
    let Locking { consumer_group: group, client_id, mut mq_set } = body(request)?;
    check_client_id(&client_id).and(names::group(&group).map(drop).map_err(Into::into))?;
    mq_set.retain(|it| check_consume(caller, &it.topic, &group).is_ok());
    let queues = Vec::from_iter(mq_set.into_iter().map(|it| Queue(it.topic, it.queue_id)));
    let locked = if queues.is_empty() {
        queues
    } else if is_locking {
        caller.consumer(&group).inspect(|it| it.membership.is_orderly.store(true, Relaxed));
        call(caller, &group, Request::Lock(client_id, queues)).await?.locked
    } else {
        drop(cx.commits.write().await);
        call(caller, &group, Request::Unlock(client_id, queues)).await?.locked
    };
    let named = locked
        .into_iter()
        .map(|Queue(topic, id)| json!({ "topic": topic, "brokerName": BROKER_NAME, "queueId": id }));
    Ok(Command::with_json(&json!({ "lockOKMQSet": Vec::from_iter(named) })))
}

pub(super) fn check_filter(request: &Command) -> Result<Command> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Checked {
        subscription_data: Subscribed,
    }
    body::<Checked>(request)?.subscription_data.selector().map(|_| Command::default())
}
