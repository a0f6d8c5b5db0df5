//! Receives, acknowledges and defers messages, and moves them to a group's dead-letter topic.

use super::oversized::{FIELD_BYTES, fit};
use crate::client::{Client, Group, OpenTopic, RENEWED_LEASE};
use crate::grpc::{Budgets, Output, decode};
use crate::handles::{NO_DEADLINE, parse_receipt, receipt_handle};
use crate::metrics::Counter;
use crate::settings::INVISIBLE_MS_MAX;
use crate::validation::BATCH_MAX;
use crate::wire::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry,
    ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse, Code,
    ForwardMessageToDeadLetterQueueRequest, ReceiveMessageRequest, ReceiveMessageResponse, Status,
    SystemProperties, Time, ok,
};
use crate::{filter, message, names};
use bytes::Bytes;
use futures::future::join_all;
use geminga_broker_gateway::{Delivery, Poll, Receipt};
use geminga_broker_rules::quota::Arrival;
use geminga_common::checksum::crc32c;
use std::time::Duration;
use tokio::time::Instant;

const WAIT_MAX: Duration = Duration::from_secs(20);
/// A poll ends this long before the client's deadline, so that the response arrives in time.
const DEADLINE_MARGIN: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// About the encoded size of a message without its body and user properties.
const USUAL_HEAD_BYTES: usize = 320;

fn invisible_ms(time: Option<Time>, min_ms: u64) -> Result<u64, Status> {
    let valid = time.unwrap_or_default().ms().filter(|ms| (min_ms..=INVISIBLE_MS_MAX).contains(ms));
    valid.ok_or_else(|| {
        Code::IllegalInvisibleTime.with(format!("the invisible time must be {min_ms} ms to 12 hours"))
    })
}

fn poll_of(request: &ReceiveMessageRequest, time_limit: Option<Duration>) -> Result<Poll, Status> {
    Code::BadRequest.unless(request.batch_size > 0, "the batch size must be positive")?;
    let wait = request.long_polling_timeout.map_or(Some(WAIT_MAX), Time::duration);
    let wait = wait.ok_or_else(|| Code::IllegalPollingTime.with("the polling time is out of range"))?;
    Ok(Poll {
        messages_max: request.batch_size.min(BATCH_MAX as i32) as u32,
        bytes_max: RESPONSE_BYTES_MAX,
        lease: if request.auto_renew {
            RENEWED_LEASE
        } else {
            Duration::from_millis(invisible_ms(request.invisible_duration, 1)?)
        },
        wait: wait.min(WAIT_MAX).min(time_limit.unwrap_or(Duration::MAX).saturating_sub(DEADLINE_MARGIN)),
        filter: request.filter_expression.as_ref().map_or(Ok(None), filter::selector)?,
    })
}

pub(super) async fn receive(
    client: &Client,
    request: Bytes,
    time_limit: Option<Duration>,
    budgets: &Budgets,
) -> Result<Output, Status> {
    let request: ReceiveMessageRequest = decode(request)?;
    let poll = poll_of(&request, time_limit)?;
    let attempt = crc32c(request.attempt_id.as_bytes());
    let until = Instant::now() + poll.wait;
    let lease_ms = poll.lease.as_millis() as u64;
    let resource = request.message_queue.and_then(|queue| queue.topic);
    let (topic, group) = client.group(resource.as_ref(), request.group.as_ref()).await?;
    if request.auto_renew {
        // A repeated attempt id means that the client never got those messages.
        client.renewals.release(|earlier| earlier == attempt && !request.attempt_id.is_empty());
        Code::TooManyRequests
            .unless(!client.renewals.is_full(), "the consumer has 16384 unacknowledged messages")?;
    }
    let (deliveries, leased_ms) = poll_live(client, &topic, &group, &poll, until).await?;
    let deadline_ms = if request.auto_renew { NO_DEADLINE } else { leased_ms + lease_ms };
    let status =
        if deliveries.is_empty() { Some(Code::MessageNotFound.with("no new message")) } else { ok() };
    let mut output = Output::of(&ReceiveMessageResponse { status, ..Default::default() });
    output.reserve(deliveries.iter().map(|it| it.message.payload.len() + USUAL_HEAD_BYTES).sum());
    let mut receipts = Vec::with_capacity(deliveries.len());
    let mut refusal = None;
    for delivery in deliveries {
        let system = SystemProperties {
            store_timestamp: Some(Time::from_ms(delivery.publish_ms)),
            store_host: client.deps.address.clone(),
            receipt_handle: Some(receipt_handle(delivery.receipt, group.scope, deadline_ms)),
            queue_id: delivery.receipt.partition as i32,
            queue_offset: Some(delivery.index as i64),
            invisible_duration: Some(Time::from_ms(lease_ms)),
            delivery_attempt: Some(delivery.receipt.attempt as i32),
            ..SystemProperties::default()
        };
        let receipt = delivery.receipt;
        let message = message::to_wire(message::identified(delivery), topic.resource.clone(), system);
        match fit(client, message, FIELD_BYTES).await {
            Ok(message) => {
                output.push(&ReceiveMessageResponse { message: Some(message), ..Default::default() });
                receipts.push(receipt);
            }
            // The group gets it again when its lease ends.
            Err(error) => refusal = Some(error),
        }
    }
    refusal.filter(|_| receipts.is_empty()).map_or(Ok(()), Err)?;
    output.push(&ReceiveMessageResponse {
        delivery_timestamp: Some(Time::from_ms(leased_ms)),
        ..Default::default()
    });
    let output = output.charged(budgets)?;
    client.deps.metrics.count(Counter::Sent, receipts.len());
    if request.auto_renew {
        client.renewals.add(&group, receipts, attempt);
    }
    Ok(output)
}

/// Returns messages that have attempts left, and the time of their lease. The others become dead letters.
async fn poll_live(
    client: &Client,
    topic: &OpenTopic,
    group: &Group,
    poll: &Poll,
    until: Instant,
) -> Result<(Vec<Delivery>, u64), Status> {
    loop {
        let poll = Poll { wait: until.saturating_duration_since(Instant::now()), ..poll.clone() };
        let mut live = group.subscription.poll(poll).await.map_err(|error| topic.failed(error))?;
        let leased_ms = client.now_ms();
        let dead: Vec<_> =
            live.extract_if(.., |it| it.receipt.attempt > group.settings.max_attempts).collect();
        let moved = join_all(dead.into_iter().map(|it| dead_letter(client, topic, group, it))).await;
        group
            .subscription
            .return_unseen(separate_last_attempt(&mut live, group.settings.max_attempts).iter());
        if !live.is_empty() || moved.is_empty() || Instant::now() >= until {
            return Ok((live, leased_ms));
        }
        moved.into_iter().collect::<Result<(), _>>()?;
    }
}

/// Leaves a last attempt alone in its response, or for a later one, so that no other message makes it fail. Returns the
/// messages that it has removed.
fn separate_last_attempt(live: &mut Vec<Delivery>, max_attempts: u32) -> Vec<Delivery> {
    let last = live.iter().position(|it| max_attempts > 2 && it.receipt.attempt == max_attempts);
    last.map(|nth| live.split_off(nth.max(1))).unwrap_or_default()
}

/// Acknowledges the message only when its copy is durable. After a failure it returns when its lease ends.
async fn dead_letter(
    client: &Client,
    topic: &OpenTopic,
    group: &Group,
    delivery: Delivery,
) -> Result<(), Status> {
    let target = client.topic(Some(&names::dead_letters(&topic.resource, &group.name)))?;
    let receipt = delivery.receipt;
    let failures = receipt.attempt.min(group.settings.max_attempts);
    let letter = message::dead_letter(message::identified(delivery), topic.name.local(), failures);
    target.publish(Arrival::Moved, &[letter]).await.inspect_err(|error| {
        if let Some(suppressed) = client.deps.dead_letter_log.admit(client.deps.core.clock().mono()) {
            tracing::warn!(topic = %target.name, error = error.message, suppressed, "cannot store a RocketMQ dead letter; it stays in its group");
        }
    })?;
    client.deps.metrics.count(Counter::DeadLettered, 1);
    Ok(group.subscription.ack(receipt).await?)
}

/// Parses the handle of a message that the client has answered, and stops renewing its lease.
fn take_receipt(client: &Client, group: &Group, handle: &str) -> Result<Receipt, Status> {
    parse_receipt(handle, group.scope, client.now_ms())
        .inspect(|receipt| client.renewals.remove(group, *receipt))
}

pub(super) async fn ack(client: &Client, request: Bytes) -> Result<Output, Status> {
    let request: AckMessageRequest = decode(request)?;
    Code::BadRequest
        .unless((1..=BATCH_MAX).contains(&request.entries.len()), "a request has 1 to 1024 entries")?;
    let (topic, group) = client.group(request.topic.as_ref(), request.group.as_ref()).await?;
    let entries =
        join_all(request.entries.into_iter().map(|entry| ack_entry(client, &topic, &group, entry))).await;
    let code = |entry: &AckMessageResultEntry| entry.status.as_ref().map(Status::code);
    let status = if entries.iter().all(|entry| code(entry) == code(&entries[0])) {
        entries[0].status.clone()
    } else {
        Some(Code::MultipleResults.with("the entries have different results"))
    };
    Ok(Output::of(&AckMessageResponse { status, entries }))
}

async fn ack_entry(
    client: &Client,
    topic: &OpenTopic,
    group: &Group,
    entry: AckMessageEntry,
) -> AckMessageResultEntry {
    let AckMessageEntry { message_id, receipt_handle } = entry;
    let error = match take_receipt(client, group, &receipt_handle) {
        Ok(receipt) => group.subscription.ack(receipt).await.err().map(|error| topic.failed(error)),
        Err(error) => Some(error),
    };
    AckMessageResultEntry { message_id, receipt_handle, status: error.or_else(ok) }
}

/// Simple consumers call this for more time, and push consumers to retry a message later.
pub(super) async fn change_invisible(client: &Client, request: Bytes) -> Result<Output, Status> {
    let request: ChangeInvisibleDurationRequest = decode(request)?;
    let change = async {
        let delay_ms = invisible_ms(request.invisible_duration, 0)?;
        let (topic, group) = client.group(request.topic.as_ref(), request.group.as_ref()).await?;
        let receipt = take_receipt(client, &group, &request.receipt_handle)?;
        let released = group.subscription.release(receipt, Duration::from_millis(delay_ms)).await;
        released.map_err(|error| topic.failed(error))?;
        Ok(receipt_handle(receipt, group.scope, client.now_ms() + delay_ms))
    };
    let (status, receipt_handle) = match change.await {
        Ok(handle) => (ok(), handle),
        // A client may take the handle from the response before it reads the status.
        Err(error) => (Some(error), request.receipt_handle),
    };
    Ok(Output::of(&ChangeInvisibleDurationResponse { status, receipt_handle }))
}

/// FIFO push consumers retry locally, and call this after the last attempt.
pub(super) async fn forward(client: &Client, request: Bytes) -> Result<(), Status> {
    let request: ForwardMessageToDeadLetterQueueRequest = decode(request)?;
    let (topic, group) = client.group(request.topic.as_ref(), request.group.as_ref()).await?;
    let receipt = parse_receipt(&request.receipt_handle, group.scope, client.now_ms())?;
    match group.subscription.fetch(receipt).await {
        Ok(delivery) => dead_letter(client, &topic, &group, delivery).await?,
        // It is already acknowledged. Clients repeat this call after any error, and would never continue.
        Err(geminga_broker_gateway::GatewayError::NotLeased) => {}
        Err(error) => return Err(topic.failed(error)),
    }
    client.renewals.remove(&group, receipt);
    Ok(())
}
