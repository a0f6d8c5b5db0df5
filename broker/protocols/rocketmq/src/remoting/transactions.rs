//! Transactional messages. The id of a transaction takes the place of its half message's commit log offset.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::message::{REAL_QUEUE, stored_name};
use super::record::{self, COMMITTED, OffsetId, Place};
use super::topics::BROKER_NAME;
use crate::calls::{Check, PRODUCE, commit, prepare};
use crate::client::OpenTopic;
use crate::half::{Operation, Request, decode_entry};
use crate::message::{ID, REAL_TOPIC, TYPE, property, set_property};
use crate::wire::{Code, MessageType};
use geminga_broker_auth::Resource;
use geminga_broker_gateway::{Message, PublishOptions};
use geminga_common::rng::Rng;

const CHECK_TRANSACTION: i32 = 39;
const ROLLED_BACK: i32 = 12;
const HALF: &str = "rocketmq.system.TRAN_MSG";

pub(super) fn is_half(message: &Message) -> bool {
    property(message, HALF) == Some("true")
}

/// Stores a half message, and returns the id of its transaction.
pub(super) async fn begin(
    cx: &Context,
    caller: &Caller,
    topic: &OpenTopic,
    queue: u32,
    group: &str,
    mut message: Message,
) -> Result<u64> {
    ResponseCode::MessageIllegal
        .unless(message.deliver_at_ms.is_none(), "a transactional message cannot be delayed")?;
    cx.add_producer(caller, group)?;
    // A commit goes to the queue that the low half of the id selects.
    let count = topic.publisher().await?.partitions()?;
    let random = Rng::from_system().next_u64();
    let id = (random >> 33 << 32) | u64::from(random as u32 % (u32::MAX / count) * count + queue);
    let own_delay =
        property(&message, "CHECK_IMMUNITY_TIME_IN_SECONDS").and_then(|it| it.parse::<u32>().ok());
    message.properties.retain(|(name, _)| name != HALF);
    set_property(&mut message, TYPE, MessageType::Transaction.as_str_name());
    let entry =
        geminga_broker_gateway::encode(std::slice::from_ref(&message), PublishOptions::default(), 0)?.payload;
    let mut request =
        Request { entry: entry.into_bytes(), ..Request::new(Operation::Prepare, topic.name.local(), id) };
    group.clone_into(&mut request.header.group);
    prepare(&caller.client, topic, request, message, own_delay.map(|seconds| 1000 * u64::from(seconds)))
        .await?;
    cx.check_back.resume(topic.name.namespace());
    Ok(id)
}

pub(super) async fn end(caller: &Caller, request: &Command) -> Result<Command> {
    let fields = &request.fields;
    let client = &caller.client;
    let id = fields.required::<i64>("commitLogOffset")? as u64;
    let decision = fields.required::<i32>("commitOrRollback")?;
    // The producer does not know the outcome yet, so the checks continue.
    if ![COMMITTED, ROLLED_BACK].contains(&decision) {
        return Ok(Command::default());
    }
    let call = |operation, topic: &str| {
        client.deps.half_messages.call(&client.default_namespace, Request::new(operation, topic, id))
    };
    let answers_check = fields.get("fromTransactionCheck") == "true";
    // Old clients name no topic, and new ones leave out the prefix of RocketMQ's own namespaces.
    let entry = match call(Operation::Read, "").await {
        // A check-back can have several answers.
        Err(error) if error.code() == Code::InvalidTransactionId && answers_check => {
            return Ok(Command::default());
        }
        read => read?.entry,
    };
    let (header, _) =
        decode_entry(&entry).ok_or_else(|| ResponseCode::SystemError.with("the half message is corrupt"))?;
    let topic = caller.topic(&header.topic)?;
    client.session.check(PRODUCE, &Resource::Topic(topic.name.clone()))?;
    ResponseCode::SystemError.unless(
        header.group == fields.get("producerGroup"),
        "the transaction belongs to another producer group",
    )?;
    if decision == COMMITTED {
        commit(client, &topic, id, answers_check).await?;
    } else {
        call(Operation::RollBack, &header.topic).await?;
    }
    Ok(Command::default())
}

/// The request with which the broker asks a producer for its decision.
pub(super) fn check_request(cx: &Context, Check { id, topic, mut message, group, queue }: Check) -> Command {
    let core = &cx.peer.deps.core;
    let mut body = Vec::new();
    let added =
        [(REAL_TOPIC, &topic.name), (REAL_QUEUE, &queue.to_string()), (&stored_name("PGROUP"), &group)];
    added.into_iter().for_each(|(name, value)| set_property(&mut message, name, value));
    let place = Place {
        cluster: &core.config().cluster,
        host: cx.local,
        topic: &topic.name,
        queue,
        index: 0,
        offset: id,
        stored_ms: core.clock().wall_ms(),
        is_half: true,
    };
    record::put(&mut body, &message, &place);
    let mut request = Command::one_way(CHECK_TRANSACTION);
    let message_id = property(&message, ID).unwrap_or_default();
    request.body = body.into();
    request
        .with("topic", &topic.name)
        .with("bname", BROKER_NAME)
        .with("commitLogOffset", id)
        .with("tranStateTableOffset", 0)
        .with("offsetMsgId", OffsetId(cx.local, id))
        .with("msgId", message_id)
        .with("transactionId", message_id)
}
