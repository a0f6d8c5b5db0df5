//! Batches with delivery times on a partitioned topic, polled from any broker. The delay index is tiny.
//!
//! No message is early or lost, and a batch is stored as a whole.

use super::{eventually, first, in_time, number, topic_client};
use crate::broker::Broker;
use crate::cluster::{Attempt, retry, running, topic};
use crate::sim::{Seen, SimClock, below, check, count, is_healed, ms, note, now, one_in, pause, plan};
use futures::FutureExt as _;
use geminga_broker_gateway::{Delivery, Message, Poll, PublishOptions, SubscribeOptions};
use geminga_broker_topic::Start;
use geminga_common::clock::Clock as _;
use geminga_common::names::SubscriptionName;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

const TOPIC: &str = "delays";
const PARTITIONS: u32 = 2;

/// Batch `n` has the numbers `2 * n` and `2 * n + 1`.
#[derive(Default)]
struct Batch {
    due_ms: Option<u64>,
    /// It was confirmed, or one of its messages was delivered.
    is_stored: bool,
    is_ack_sent: [bool; 2],
}

#[derive(Default)]
struct Model {
    batches: RefCell<Vec<Batch>>,
    /// When the acknowledgement of a partition's index was confirmed.
    acked: RefCell<BTreeMap<(u32, u64), Duration>>,
}

pub(super) async fn prepare() {
    running()[0].admin.namespaces().create_partitioned(&topic(TOPIC), PARTITIONS, [].into()).await.unwrap();
    for index in 0..PARTITIONS {
        topic_client::create(&format!("{TOPIC}-partition-{index}"), &["s"]).await;
    }
}

impl Model {
    async fn publish(&self, broker: &Broker) -> Attempt {
        let client = broker.core.client("simulated", "1");
        let mut is_last = false;
        let publisher = broker.session.topic(&topic(TOPIC)).publisher(&client, false).await?;
        while !is_last {
            pause(250).await;
            is_last = is_healed();
            let nth = self.batches.borrow().len();
            let due_ms = (!one_in(5)).then(|| SimClock.wall_ms() + below(15_000));
            self.batches.borrow_mut().push(Batch { due_ms, ..Batch::default() });
            let message = |it: usize| Message {
                payload: it.to_string().into(),
                deliver_at_ms: due_ms,
                ..Message::default()
            };
            let stored =
                publisher.publish(&[2 * nth, 2 * nth + 1].map(message), PublishOptions::default()).await?;
            note!("delay publisher stored batch {nth} for {due_ms:?} as {stored:?}");
            count(Seen::Confirmed);
            self.batches.borrow_mut()[nth].is_stored = true;
        }
        Ok(())
    }

    /// Returns whether the client acknowledges the message.
    fn accept(&self, asked_at: Duration, Delivery { message, index, receipt, .. }: &Delivery) -> bool {
        let number = number(&message.payload) as usize;
        note!("delay poller got {number}, attempt {}", receipt.attempt);
        let batch = &mut self.batches.borrow_mut()[number / 2];
        let acks = is_healed() || !one_in(10);
        count(batch.due_ms.map_or(Seen::Delivered, |_| Seen::Delayed));
        check!(batch.due_ms <= Some(SimClock.wall_ms()), "order: delay poller got {number} before its time");
        let is_acked = self.acked.borrow().get(&(receipt.partition, *index)).is_some_and(|at| *at < asked_at);
        check!(
            !is_acked || plan().has_stale_owners(),
            "duplicate: delay poller got {number} after its acknowledgement"
        );
        batch.is_stored = true;
        batch.is_ack_sent[number % 2] |= acks;
        acks
    }

    async fn poll(&self, broker: &Broker) -> Attempt {
        let client = broker.core.client("simulated", "1");
        let name = SubscriptionName::parse("s").unwrap();
        let options = SubscribeOptions { name, durable: true, fifo: false, start: Start::Earliest };
        let subscription = broker.session.topic(&topic(TOPIC)).consumer(&client, options).await?;
        loop {
            let poll =
                Poll { messages_max: 5, bytes_max: 1 << 20, lease: ms(2000), wait: ms(1000), filter: None };
            let asked_at = now();
            let deliveries = subscription.poll(poll).await?;
            let accepted: Vec<_> = deliveries.iter().filter(|it| self.accept(asked_at, it)).collect();
            futures::future::try_join_all(accepted.iter().map(|it| subscription.ack(it.receipt))).await?;
            self.acked
                .borrow_mut()
                .extend(accepted.iter().map(|it| ((it.receipt.partition, it.index), now())));
            pause(100).await;
        }
    }
}

pub(super) async fn run() {
    let model = Model::default();
    let produce = async {
        let publish = retry("delay publisher", None, async |broker| model.publish(broker).await);
        in_time("delay publisher", publish.boxed_local()).await;
        let missing =
            || model.batches.borrow().iter().position(|it| it.is_stored && it.is_ack_sent != [true; 2]);
        eventually(|| Some(format!("loss: delay poller does not get all of batch {}", missing()?))).await;
    };
    let poll = retry("delay poller", None, async |broker| model.poll(broker).await);
    first(vec![produce.boxed_local(), poll.boxed_local()]).await;
}
