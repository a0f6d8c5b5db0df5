//! A deduplicated producer, and an Exclusive consumer that acknowledges out of order.
//!
//! Each number is stored once and in order, and a consumer gets exactly the unacknowledged ones.

use super::topic_client::{Consumer, Producer, read_all};
use super::{eventually, first, in_time};
use crate::broker::Broker;
use crate::cluster::{Attempt, retry, topic, until};
use crate::metadata::owner_of;
use crate::sim::{Seen, below, check, count, is_healed, note, one_in, pause};
use futures::FutureExt as _;
use geminga_common::ids::Position;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Log {
    name: &'static str,
    /// The numbers below this one are confirmed.
    pub(super) confirmed: Cell<u64>,
    positions: RefCell<BTreeMap<u64, Position>>,
    /// Acknowledgements that were sent, and those that were confirmed.
    maybe_acked: RefCell<BTreeSet<u64>>,
    acked: RefCell<BTreeSet<u64>>,
    /// The numbers below this one were delivered.
    delivered: Cell<u64>,
}

impl Log {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    fn found(&self, number: u64, position: Position) {
        let name = self.name;
        let known = *self.positions.borrow_mut().entry(number).or_insert(position);
        check!(known == position, "duplicate: {name} has {number} at {known} and at {position}");
    }

    /// Publishes bursts of numbers, each when `wait` returns. A new connection repeats the unconfirmed ones.
    pub(super) async fn produce(&self, burst_max: u64, wait: impl AsyncFn()) {
        let name = &topic(self.name);
        let client = &format!("{} producer", self.name);
        let mut end = 0;
        let mut is_last = false;
        let produce = retry(client, Some(name), async |broker| {
            let producer = Producer::open(broker, name, "producer").await?;
            loop {
                for number in self.confirmed.get()..end {
                    producer.send(number, None).await;
                }
                for expected in self.confirmed.get()..end {
                    let (number, position) = producer.receipt().await?;
                    note!("{client} stored {number} at {position:?}");
                    check!(
                        number == expected,
                        "order: {client} got the receipt of {number} before {expected}"
                    );
                    count(position.map_or(Seen::Deduplicated, |_| Seen::Confirmed));
                    position.inspect(|it| self.found(number, *it));
                    self.confirmed.set(number + 1);
                }
                if is_last {
                    return Ok(());
                }
                wait().await;
                end = end + 1 + below(burst_max);
                is_last = is_healed();
            }
        });
        in_time(client, produce.boxed_local()).await;
    }

    async fn consume(&self, broker: &Broker) -> Attempt {
        let name = self.name;
        let mut next = 0;
        let mut held = Vec::new();
        // A former owner does not know the acknowledgements that its successor has stored.
        let is_owner = owner_of(&topic(name)).is_some_and(|(_, it)| it.process == broker.process.id);
        let consumer = Consumer::exclusive(broker, &topic(name), "s").await?;
        loop {
            let (number, position) = consumer.receive().await?;
            note!("{name} consumer got {number} at {position}");
            count(if number < self.delivered.get() { Seen::Redelivered } else { Seen::Delivered });
            self.found(number, position);
            check!(number >= next, "order: {name} delivered {number} after {}", next - 1);
            let skipped = (next..number).find(|it| !self.maybe_acked.borrow().contains(it));
            check!(skipped.is_none(), "loss: {name} delivered {number} without {skipped:?}");
            let is_repeated = is_owner && self.acked.borrow().contains(&number);
            check!(!is_repeated, "duplicate: {name} delivered {number} after its acknowledgement");
            next = number + 1;
            self.delivered.set(self.delivered.get().max(next));
            held.push((number, position));
            if one_in(3) {
                let (numbers, positions): (Vec<_>, Vec<_>) = held.extract_if(.., |_| !one_in(3)).unzip();
                self.maybe_acked.borrow_mut().extend(&numbers);
                consumer.ack(&positions, None).await?;
                note!("{name} consumer acknowledged {numbers:?}");
                self.acked.borrow_mut().extend(numbers);
            }
        }
    }
}

/// The consumer starts when the topic has `backlog` messages. With tiny ledgers, those fill pages of the history.
pub(super) async fn run(name: &'static str, backlog: u64) {
    let log = Log::new(name);
    let produce = async {
        log.produce(if backlog > 0 { 8 } else { 3 }, async || pause(600).await).await;
        let missing = || (log.delivered.get()..log.confirmed.get()).next();
        eventually(|| Some(format!("loss: {name} does not deliver {}", missing()?))).await;
    };
    let consume = async {
        until(|| log.confirmed.get() >= backlog || is_healed()).await;
        retry(&format!("{name} consumer"), Some(&topic(name)), async |broker| log.consume(broker).await)
            .await;
    };
    first(vec![produce.boxed_local(), consume.boxed_local()]).await;
    let rest = read_all(name, "s").await;
    check!(rest.is_sorted_by(|a, b| a < b), "duplicate: {name} ends with the backlog {rest:?}");
    for number in 0..log.confirmed.get() {
        match rest.contains(&number) {
            true => check!(!log.acked.borrow().contains(&number), "duplicate: {name} still has {number}"),
            false => {
                check!(log.maybe_acked.borrow().contains(&number), "loss: {name} no longer has {number}")
            }
        }
    }
}
