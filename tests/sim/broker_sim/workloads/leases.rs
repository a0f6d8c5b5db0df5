//! A publisher with sequence numbers, long polls with FIFO keys as in RocketMQ, and a receiver as in NSQ. All of them
//! use any broker.

use super::{eventually, first, in_time, number};
use crate::broker::Broker;
use crate::cluster::{Attempt, retry, topic};
use crate::sim::{Seen, below, check, count, is_healed, ms, note, now, one_in, pause, plan};
use futures::FutureExt as _;
use geminga_broker_gateway::*;
use geminga_broker_rules::Client;
use geminga_common::names::SubscriptionName;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const KEYS: u64 = 4;
const LEASE: Duration = Duration::from_secs(2);

/// The state of a message in the FIFO subscription.
#[derive(Default)]
struct Polled {
    attempt: u32,
    /// No lease of the message ends earlier, unless it is released.
    leased_until: Duration,
    is_ack_sent: bool,
    ack_confirmed_at: Option<Duration>,
}

#[derive(Default)]
struct Model {
    confirmed: Cell<u64>,
    polled: RefCell<BTreeMap<u64, Polled>>,
    /// The numbers that the receiver has acknowledged.
    received: RefCell<BTreeSet<u64>>,
}

fn open(broker: &Broker) -> (Topic, Arc<dyn Client>) {
    (broker.session.topic(&topic("leases")), broker.core.client("simulated", "1"))
}

fn options(name: &str) -> SubscribeOptions {
    SubscribeOptions {
        name: SubscriptionName::parse(name).unwrap(),
        durable: true,
        fifo: name == "fifo",
        start: Start::Earliest,
    }
}

pub(super) async fn prepare() {
    super::topic_client::create("leases", &["fifo", "push"]).await;
}

/// A message that is stored once and in order has its number as its index.
fn number_of(client: &str, Delivery { message, index, receipt, .. }: &Delivery) -> u64 {
    let number = number(&message.payload);
    note!("{client} got {number}, attempt {}", receipt.attempt);
    count(if receipt.attempt > 1 { Seen::Redelivered } else { Seen::Delivered });
    check!(number == *index, "order: {client} got {number} at index {index}");
    number
}

impl Model {
    async fn publish(&self, broker: &Broker, end: &mut u64) -> Attempt {
        let (topic, client) = open(broker);
        let mut is_last = false;
        let publisher = topic.publisher(&client, false).await?;
        let send = |number: u64| {
            let key = Some((number % KEYS).to_string());
            let payload = number.to_string().into();
            let options = PublishOptions { sequence: Some((1, number as u32)), ..PublishOptions::default() };
            (number, publisher.publish(&[Message { key, payload, ..Message::default() }], options))
        };
        loop {
            for (number, receipt) in (self.confirmed.get()..*end).map(send).collect::<Vec<_>>() {
                let Published { index, position, .. } = receipt.await?;
                note!("lease publisher stored {number} at {position:?}");
                count(position.map_or(Seen::Deduplicated, |_| Seen::Confirmed));
                check!(index == number, "duplicate: lease publisher stored {number} at index {index}");
                self.confirmed.set(number + 1);
            }
            if is_last {
                return Ok(());
            }
            pause(1000).await;
            *end = *end + 1 + below(3);
            is_last = is_healed();
        }
    }

    fn check_poll(&self, client: &str, asked_at: Duration, deliveries: &[Delivery]) {
        let mut polled = self.polled.borrow_mut();
        for (nth, delivery) in deliveries.iter().enumerate() {
            let number = number_of(client, delivery);
            let attempt = delivery.receipt.attempt;
            let is_done = |earlier| {
                polled.get(&earlier).is_some_and(|it| it.is_ack_sent)
                    || deliveries[..nth].iter().any(|it| it.index == earlier)
            };
            check!(
                number.checked_sub(KEYS).is_none_or(is_done),
                "order: {client} got {number} too early for its key"
            );
            let state = polled.entry(number).or_default();
            let is_acked = state.ack_confirmed_at.is_some_and(|at| at < asked_at);
            check!(
                !is_acked || plan().has_stale_owners(),
                "duplicate: {client} got {number} after its acknowledgement"
            );
            if plan().is_orderly() {
                check!(now() >= state.leased_until, "duplicate: {client} got {number} during its lease");
                check!(
                    attempt > state.attempt,
                    "delivery limit: {client} got attempt {attempt} of {number} again"
                );
            }
            state.attempt = attempt;
            state.leased_until = asked_at + LEASE;
        }
    }

    async fn poll(&self, name: &str, broker: &Broker) -> Attempt {
        let (topic, client) = open(broker);
        let subscription = topic.consumer(&client, options("fifo")).await?;
        let update =
            |index, change: fn(&mut Polled)| change(self.polled.borrow_mut().entry(index).or_default());
        loop {
            let poll =
                Poll { messages_max: 3, bytes_max: 1 << 20, lease: LEASE, wait: ms(1000), filter: None };
            let asked_at = now();
            let deliveries = subscription.poll(poll).await?;
            self.check_poll(name, asked_at, &deliveries);
            pause(100).await;
            // The leases of the remaining messages expire.
            for Delivery { receipt, index, .. } in
                deliveries.into_iter().take_while(|_| is_healed() || !one_in(20))
            {
                if !is_healed() && one_in(10) {
                    update(index, |it| it.leased_until = Duration::ZERO);
                    subscription.release(receipt, ms(below(500))).await?;
                    break;
                }
                update(index, |it| it.is_ack_sent = true);
                subscription.ack(receipt).await?;
                note!("{name} acknowledged {index}");
                update(index, |it| it.ack_confirmed_at = Some(now()));
            }
        }
    }

    async fn receive(&self, broker: &Broker) -> Attempt {
        let (topic, client) = open(broker);
        let mut receiver = topic.receiver(&client, options("push"), LEASE).await?;
        receiver.set_ceiling(4);
        loop {
            let Event::Delivery(delivery) = receiver.recv().await? else { continue };
            let number = number_of("lease receiver", &delivery);
            check!(
                receiver.in_flight() <= 4,
                "delivery limit: lease receiver has {} messages",
                receiver.in_flight()
            );
            pause(30).await;
            match below(20) {
                0 => {}
                1 | 2 => _ = receiver.release(delivery.receipt, ms(below(500))),
                _ => {
                    self.received.borrow_mut().extend(receiver.queue_ack(delivery.receipt).then_some(number))
                }
            }
            receiver.flush();
        }
    }

    fn missing(&self) -> Option<String> {
        let is_polled = |number: &u64| self.polled.borrow().get(number).is_some_and(|it| it.is_ack_sent);
        let number =
            (0..self.confirmed.get()).find(|it| !is_polled(it) || !self.received.borrow().contains(it))?;
        Some(format!(
            "loss: no lease {} gets {number}",
            if is_polled(&number) { "receiver" } else { "poller" }
        ))
    }
}

pub(super) async fn run() {
    let model = &Model::default();
    let mut end = 1;
    let produce = async {
        let publish = retry("lease publisher", None, async |broker| model.publish(broker, &mut end).await);
        in_time("lease publisher", publish.boxed_local()).await;
        eventually(|| model.missing()).await;
    };
    let poller = |name| retry(name, None, async move |broker| model.poll(name, broker).await).boxed_local();
    let receiver = retry("lease receiver", None, async |broker| model.receive(broker).await).boxed_local();
    first(vec![produce.boxed_local(), poller("lease poller 0"), poller("lease poller 1"), receiver]).await;
}
