//! Sends messages, and recalls timed ones.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::message::{REAL_QUEUE, Sent, apply_delay, from_batch};
use super::record::{BODY_BYTES_MAX, Locator, OffsetId, REGION};
use super::send_fields::{LONG, Names, SHORT};
use super::topics::{self, BROKER_NAME};
use super::{replies, retries, transactions};
use crate::calls::{append_when_due, cancel};
use crate::client::OpenTopic;
use crate::message::{ID, is_timed, property, set_property};
use crate::metrics::Counter;
use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use geminga_broker_catalog::reserved::RETRY_PREFIX;
use geminga_broker_gateway::Message;
use geminga_broker_rules::quota::Arrival;
use geminga_common::rng::Rng;
use std::fmt::{self, Display};
use std::sync::Arc;

const DEFAULT_QUEUES: u32 = 4;

/// The offset message ids of a send, separated by commas.
struct Ids(OffsetId, usize);

impl Display for Ids {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (0..self.1 as u64).try_for_each(|nth| {
            write!(
                out,
                "{}{}",
                if nth == 0 { "" } else { "," },
                OffsetId(self.0.0, self.0.1.wrapping_add(nth))
            )
        })
    }
}

/// Where messages are stored.
struct Stored {
    index: u64,
    offset: u64,
    recall_handle: Option<String>,
}

fn read_messages(cx: &Context, request: &Command, names: &Names) -> Result<Vec<Message>> {
    let fields = &request.fields;
    let body_max = cx.peer.deps.core.config().max_message().min(BODY_BYTES_MAX);
    let sent = Sent {
        properties: fields.get(names.properties),
        flag: fields.required(names.flag)?,
        system_flags: fields.required(names.system_flags)?,
        born_ms: fields.required::<i64>(names.born_ms)?.max(0) as u64,
        born_address: &cx.remote,
        reconsumed: fields.optional(names.reconsumed)?.unwrap_or(0),
        body: request.body.clone(),
    };
    let mut messages = if fields.get(names.is_batch) == "true" {
        from_batch(&sent, body_max)?
    } else {
        vec![sent.to_stored(body_max)?]
    };
    for message in &mut messages {
        ResponseCode::MessageIllegal.unless(!message.payload.is_empty(), "the body is empty")?;
        if property(message, ID).is_none() {
            let mut random = Rng::from_system();
            set_property(message, ID, format!("{:016X}{:016X}", random.next_u64(), random.next_u64()));
        }
        apply_delay(message, cx.peer.deps.core.clock().wall_ms())?;
    }
    let may_batch = || messages.iter().all(|it| it.deliver_at_ms.is_none() && !transactions::is_half(it));
    ResponseCode::MessageIllegal.unless(
        messages.len() == 1 || may_batch(),
        "delayed and transactional messages must be sent one by one",
    )?;
    Ok(messages)
}

/// The queue that a request has chosen.
async fn queue_of(topic: &OpenTopic, chosen: i32, assumed: u32) -> Result<u32> {
    let count = topic.publisher().await?.partitions().map_err(|error| topic.failed(error))?;
    match u32::try_from(chosen) {
        Err(_) => Ok(Rng::from_system().next_u64() as u32 % count),
        // Another client may have created the topic with fewer queues than this one has assumed.
        Ok(queue) if queue < count.max(assumed) => Ok(queue % count),
        Ok(queue) => Err(ResponseCode::InvalidParameter
            .with(format!("queue {queue} does not exist; the topic has {count}"))),
    }
}

pub(super) async fn send(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    has_long_names: bool,
) -> Result<Command> {
    let names = if has_long_names { &LONG } else { &SHORT };
    let name = request.fields.get(names.topic);
    let topic = caller.topic(name)?;
    let was_open = topic.has_publisher();
    match send_to(cx, caller, request, names, topic.clone()).await {
        // The topic may have been deleted since the last send, and then this one creates it.
        Err(_) if was_open && topic.is_stale() => {
            Box::pin(send_to(cx, caller, request, names, caller.topic(name)?)).await
        }
        result => result,
    }
}

async fn send_to(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    names: &Names,
    mut topic: Arc<OpenTopic>,
) -> Result<Command> {
    let fields = &request.fields;
    let mut messages = read_messages(cx, request, names)?;
    let assumed = fields.optional(names.default_queues)?.unwrap_or(DEFAULT_QUEUES);
    if let Some(group) = fields.get(names.topic).strip_prefix(RETRY_PREFIX) {
        ResponseCode::MessageIllegal.unless(messages.len() == 1, "a retry topic takes no batches")?;
        topic = Box::pin(retries::target_of_sent(
            caller,
            group,
            &mut messages[0],
            fields.optional(names.reconsumed_max)?,
        ))
        .await?;
    } else {
        if !topic.has_publisher() {
            Box::pin(topics::ensure(caller, &topic, assumed)).await?;
        }
        if replies::is_request(&messages[0]) {
            Box::pin(replies::expect(cx, caller, &mut messages[0])).await?;
        }
    }
    let queue = queue_of(&topic, fields.required(names.queue)?, assumed).await?;
    let count = messages.len();
    let mut response =
        Command::success().with("queueId", queue).with("MSG_REGION", REGION).with("TRACE_ON", true);
    // A batch may have an id of its own.
    let id = if fields.get(names.is_batch) == "true" {
        fields.get(names.properties).split_once("UNIQ_KEY\u{1}").and_then(|it| it.1.split('\u{2}').next())
    } else {
        property(&messages[0], ID)
    };
    id.into_iter().for_each(|id| response.fields.put("transactionId", id));
    let stored = if transactions::is_half(&messages[0]) {
        let id = Box::pin(transactions::begin(
            cx,
            caller,
            &topic,
            queue,
            fields.get(names.group),
            messages.remove(0),
        ))
        .await?;
        Stored { index: 0, offset: id, recall_handle: None }
    } else {
        store(caller, &topic, queue, messages).await?
    };
    cx.peer.deps.metrics.count(Counter::Received, count);
    stored.recall_handle.into_iter().for_each(|handle| response.fields.put("recallHandle", handle));
    Ok(response
        .with("queueOffset", stored.index)
        .with("msgId", Ids(OffsetId(cx.local, stored.offset), count)))
}

async fn store(caller: &Caller, topic: &OpenTopic, queue: u32, mut messages: Vec<Message>) -> Result<Stored> {
    let stored = |index, recall_handle| Stored {
        index,
        offset: Locator { is_retry: false, queue, index }.to_offset(),
        recall_handle,
    };
    let Some(due_ms) = messages[0].deliver_at_ms else {
        let published = topic.publisher().await?.send(messages, Some(queue)).stored();
        return Ok(stored(published.await.map_err(|error| topic.failed(error))?, None));
    };
    let mut message = messages.remove(0);
    set_property(&mut message, REAL_QUEUE, queue);
    let id = property(&message, ID).filter(|_| is_timed(&message)).map(str::to_owned);
    let (index, handle) =
        Box::pin(append_when_due(&caller.client, topic, queue, Arrival::New, message)).await?;
    // Clients parse the first five words.
    let wrap = |id| {
        BASE64_URL_SAFE.encode(format!("v1 {} {BROKER_NAME} {due_ms} {id} {handle}", topic.resource.name))
    };
    Ok(stored(index, id.map(wrap)))
}

pub(super) async fn recall(caller: &Caller, request: &Command) -> Result<Command> {
    let text = BASE64_URL_SAFE.decode(request.fields.get("recallHandle")).unwrap_or_default();
    let handle = str::from_utf8(&text).ok().and_then(|it| it.splitn(6, ' ').nth(5)).unwrap_or_default();
    let id = cancel(&caller.client, &*caller.topic(request.fields.get("topic"))?, handle).await?;
    Ok(Command::success().with("msgId", id))
}
