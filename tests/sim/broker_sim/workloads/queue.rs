//! A durable work queue with a delivery limit, used from any broker as AMQP does.
//!
//! Each confirmed message is acknowledged or dead-lettered. Workers always requeue some messages and reject others.

use super::topic_client::{create, read_all};
use super::{eventually, first, in_time};
use crate::broker::Broker;
use crate::cluster::{Attempt, retry, topic};
use crate::sim::{Seen, below, check, count, counted, is_healed, note, one_in, pause, plan};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use geminga_broker_amqp::from_record;
use geminga_broker_amqp::queue::*;
use geminga_broker_rules::format::Record;
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::sync::{Arc, LazyLock};

const REQUEUES_MAX: u32 = 2;

#[derive(Default, Debug)]
struct Message {
    is_confirmed: bool,
    is_settled: bool,
    /// The deliveries without the flag `redelivered`.
    first_deliveries: usize,
    deliveries: u64,
    /// The values of [`reloads`] when it was published and last delivered.
    reloads: (u64, u64),
}

impl Message {
    /// A delivery that a move or a crash interrupts is never the last one.
    fn deliveries_max(&self) -> u64 {
        u64::from(REQUEUES_MAX) + 1 + self.reloads.1.saturating_sub(self.reloads.0)
    }
}

/// The protocol of the queues on all brokers. It receives their dead letters.
#[derive(Default)]
pub(crate) struct Sink(Mutex<Vec<Message>>);

pub(crate) static SINK: LazyLock<Arc<Sink>> = LazyLock::new(Arc::default);

/// Rises whenever the queue's topic may be loaded again.
fn reloads() -> u64 {
    counted(Seen::Acquired) + counted(Seen::QueueStopped)
}

fn outcome_of(number: u64) -> Outcome {
    match number % 8 {
        3 => Outcome::Requeue,
        6 => Outcome::Reject,
        _ => Outcome::Ack,
    }
}

impl Protocol for Sink {
    fn settings<'a>(
        &'a self,
        queue: &'a QueueSpec,
    ) -> BoxFuture<'a, Result<Settings, geminga_broker_amqp::queue::QueueError>> {
        ready(Ok(queue.settings)).boxed()
    }

    fn dead_letter<'a>(&'a self, _: &'a QueueSpec, letters: &'a mut Vec<DeadLetter>) -> BoxFuture<'a, ()> {
        Box::pin(async {
            pause(100).await;
            for DeadLetter { payload, reason, .. } in letters.extract_if(.., |_| !one_in(8)) {
                let number = decode(&payload);
                note!("queue dead-lettered {number}: {reason:?}");
                count(Seen::DeadLettered);
                let is_rejected = reason == DeathReason::Rejected && outcome_of(number) == Outcome::Reject;
                check!(
                    is_rejected || reason == DeathReason::DeliveryLimit,
                    "loss: queue removed {number} as {reason:?}"
                );
                self.0.lock()[number as usize].is_settled = true;
            }
        })
    }

    fn home<'a>(
        &'a self,
        queue: &'a QueueSpec,
    ) -> BoxFuture<'a, Result<u64, geminga_broker_amqp::queue::QueueError>> {
        ready(Ok(queue.home)).boxed()
    }

    /// The queue is durable, so it needs no home.
    fn move_home<'a>(
        &'a self,
        _: &'a QueueSpec,
        _: u64,
        _: u64,
    ) -> BoxFuture<'a, Result<(), geminga_broker_amqp::queue::QueueError>> {
        ready(Ok(())).boxed()
    }

    fn interrupted(&self, _: &QueueSpec) {
        count(Seen::QueueStopped);
    }

    fn deleted<'a>(&'a self, _: &'a QueueSpec) -> BoxFuture<'a, ()> {
        unreachable!("no client deletes the queue")
    }
}

fn handle(broker: &Broker) -> QueueHandle {
    broker.queues.handle(QueueSpec {
        name: "queue".to_owned(),
        id: 1,
        topic: topic("queue"),
        subscription: SubscriptionName::parse("queue").unwrap(),
        durable: true,
        auto_delete: false,
        home: 0,
        settings: Settings { delivery_limit: Some(REQUEUES_MAX), dead_letters: true, ..Settings::default() },
    })
}

async fn is_empty(broker: &Broker) -> Attempt {
    let stats = handle(broker).stats().await?;
    if stats.ready + stats.unacked == 0 { Ok(()) } else { Err(format!("{stats:?}").into()) }
}

pub(super) async fn prepare() {
    retry("queue admin", None, is_empty).await;
    create("queue", &["audit"]).await;
}

/// The client never repeats a message, so every duplicate comes from the brokers.
async fn publish(broker: &Broker) -> Attempt {
    let queue = handle(broker);
    let mut is_last = false;
    while !is_last {
        pause(500).await;
        is_last = is_healed();
        let mut receipts = Vec::new();
        for _ in 0..=below(3) {
            let number = SINK.0.lock().len();
            SINK.0.lock().push(Message { reloads: (reloads(), 0), ..Message::default() });
            receipts.push((number, queue.publish(encode(number as u64)).await));
            pause(10).await;
        }
        for (number, receipt) in receipts {
            receipt.await?;
            note!("queue publisher stored {number}");
            count(Seen::Confirmed);
            SINK.0.lock()[number].is_confirmed = true;
        }
    }
    Ok(())
}

fn record(client: &str, Delivery { payload, redelivered, count: requeues, .. }: &Delivery) -> Outcome {
    let number = decode(payload);
    note!("{client} got {number}, redelivered {redelivered}, count {requeues}");
    count(if *redelivered { Seen::Redelivered } else { Seen::Delivered });
    let message = &mut SINK.0.lock()[number as usize];
    message.first_deliveries += usize::from(!redelivered);
    message.deliveries += 1;
    message.reloads.1 = reloads();
    check!(
        u64::from(*requeues) < message.deliveries_max(),
        "delivery limit: queue delivered {number} after {requeues} requeues"
    );
    outcome_of(number)
}

async fn work(client: &str, broker: &Broker) -> Attempt {
    let mut inbox = Inbox::default();
    let consumer = handle(broker)
        .consume(ConsumerOptions { credit: 3, ..ConsumerOptions::default() }, &inbox, 0)
        .await?;
    while let (_, Event::Delivery(mut delivery)) = std::future::poll_fn(|cx| inbox.poll(cx)).await {
        delivery.token.mark_sent();
        let outcome = record(client, &delivery);
        pause(if one_in(20) { 1500 } else { 30 }).await;
        SINK.0.lock()[decode(&delivery.payload) as usize].is_settled |= outcome == Outcome::Ack;
        delivery.token.settle(outcome);
        consumer.credit(1, delivery.payload.len());
    }
    Err("cancelled".into())
}

pub(super) async fn run() {
    let produce = async {
        in_time("queue publisher", retry("queue publisher", None, publish).boxed_local()).await;
        let missing = || SINK.0.lock().iter().position(|it| it.is_confirmed && !it.is_settled);
        eventually(|| Some(format!("loss: queue does not settle {}", missing()?))).await;
        in_time("emptying the queue", retry("queue admin", None, is_empty).boxed_local()).await;
    };
    let worker = |client| retry(client, None, async move |broker| work(client, broker).await).boxed_local();
    first(vec![produce.boxed_local(), worker("queue worker 0"), worker("queue worker 1")]).await;
    let stored = read_all("queue", "audit").await;
    let mut previous = None;
    for (message, number) in SINK.0.lock().iter().zip(0..) {
        let copies = stored.iter().filter(|it| **it == number).count();
        if message.is_confirmed {
            let place = stored.iter().position(|it| *it == number);
            check!(place.is_some(), "loss: queue has not stored {number}");
            check!(place > std::mem::replace(&mut previous, place), "order: queue stored {number} too early");
        }
        check!(message.first_deliveries <= copies, "duplicate: queue repeated {number} without the flag");
        if plan().is_orderly() {
            check!(copies <= 1, "duplicate: queue stored {number} twice without a crash");
            check!(
                message.deliveries <= message.deliveries_max(),
                "delivery limit: queue has {number} as {message:?}"
            );
        }
    }
}

/// The body is decimal, because a Pulsar subscription reads it too.
fn encode(number: u64) -> Bytes {
    from_record(&Record { value: Some(format!("{number:08}").as_bytes()), ..Record::default() }, 0)
}

/// The body ends the entry.
fn decode(payload: &Bytes) -> u64 {
    super::number(payload.last_chunk::<8>().unwrap())
}
