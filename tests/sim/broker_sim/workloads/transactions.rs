//! Workers compete for input messages. A transaction acknowledges one, and writes three parts to two topics.
//!
//! A part is visible only if its transaction commits, and each input is in exactly one committed transaction.

use super::log::Log;
use super::topic_client::{Consumer, Producer, create, read_all};
use super::{eventually, first, in_time};
use crate::broker::Broker;
use crate::cluster::{Attempt, connect, find, retry, topic, until};
use crate::sim::{Seen, below, check, count, is_healed, note, one_in, pause, pick, plan};
use futures::FutureExt as _;
use geminga_broker_dispatch::SubscriptionType::Shared;
use geminga_broker_gateway::session::Transactions;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::{Outcome, Participant, TransactionError};
use geminga_common::ids::{Position, TransactionId};
use geminga_common::names::SubscriptionName;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Notify;

const COORDINATORS: u64 = 2;
const TOPICS: [&str; 3] = ["input", "left", "right"];
/// The topic of each part. Part `p` of the n-th transaction is the number `3 * n + p`.
const PARTS: [&str; 3] = ["left", "right", "left"];

/// Notified before and after each transaction.
pub(crate) static BEGINS: Notify = Notify::const_new();
pub(crate) static ENDED: Notify = Notify::const_new();

struct Transaction {
    id: TransactionId,
    input: u64,
    /// The outcome as far as a client can know it. It is `None` while a commit is unanswered.
    outcome: Option<Outcome>,
}

#[derive(Default)]
struct Model {
    all: RefCell<Vec<Transaction>>,
    /// The committed transaction of each input.
    processed: RefCell<BTreeMap<u64, usize>>,
}

pub(super) async fn prepare() {
    for name in TOPICS {
        create(name, &["s", "audit"]).await;
    }
}

async fn enrol(client: &str, id: TransactionId, name: &str, subscription: Option<&str>) -> Option<()> {
    let subscription = subscription.map(|it| SubscriptionName::parse(it).unwrap());
    let participant = Participant { topic: topic(name).to_string(), subscription };
    let broker = find(client, None).await;
    connect(client, &broker, async { Ok(Transactions(&broker.session).add(id, participant).await?) }).await
}

async fn write(client: &str, id: TransactionId, part: u64) -> Option<()> {
    let name = &topic(PARTS[part as usize % 3]);
    let broker = find(client, Some(name)).await;
    let send = async {
        let producer = Producer::open(&broker, name, "").await?;
        producer.send(part, Some(id)).await;
        producer.receipt().await
    };
    connect(client, &broker, send)
        .await
        .map(|(_, position)| note!("{client} wrote part {part} at {position:?}"))
}

async fn acknowledge(client: &str, id: TransactionId, input: Position) -> Option<()> {
    let broker = find(client, Some(&topic("input"))).await;
    let ack = async {
        let consumer = Consumer::open(&broker, &topic("input"), "s", Shared).await?;
        let result = consumer.ack(&[input], Some(broker.session.in_transaction(id))).await;
        if matches!(result, Err(TopicError::Transaction(TransactionError::Conflict(_)))) {
            count(Seen::AckConflict);
        }
        Ok(result?)
    };
    connect(client, &broker, ack).await
}

/// Returns `None` unless all steps are confirmed.
async fn fill(client: &str, id: TransactionId, nth: u64, input: Position) -> Option<()> {
    enrol(client, id, "left", None).await?;
    write(client, id, 3 * nth).await?;
    enrol(client, id, "input", Some("s")).await?;
    acknowledge(client, id, input).await?;
    enrol(client, id, "right", None).await?;
    write(client, id, 3 * nth + 1).await?;
    write(client, id, 3 * nth + 2).await
}

/// The result is `None` if the coordinator has forgotten the transaction.
async fn end(broker: &Broker, id: TransactionId, wanted: Outcome) -> Attempt<Option<Outcome>> {
    match Transactions(&broker.session).end(id, wanted).await {
        Ok(()) => Ok(Some(wanted)),
        Err(TopicError::Transaction(TransactionError::Decided(_, outcome))) => Ok(Some(outcome)),
        Err(TopicError::Transaction(TransactionError::NotFound(_))) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl Model {
    /// Records an outcome that a coordinator has reported, or that a visible part implies.
    fn observe(&self, nth: usize, observed: Outcome) {
        let Transaction { id, input, outcome } = &mut self.all.borrow_mut()[nth];
        check!(
            *outcome.get_or_insert(observed) == observed,
            "atomicity: transaction {nth} {id} has both outcomes"
        );
        if observed == Outcome::Commit {
            let other = *self.processed.borrow_mut().entry(*input).or_insert(nth);
            check!(other == nth, "atomicity: transactions {other} and {nth} both acknowledged {input}");
        }
    }

    async fn transact(&self, client: &str, (input, position): (u64, Position)) {
        let is_erratic = plan().script.is_none() && !is_healed();
        let timeout_ms = if is_erratic { pick(&[300, 2000, 2000, 20_000]).unwrap() } else { 5000 };
        let begin = async |broker: &Broker| {
            Ok(Transactions(&broker.session).begin(below(COORDINATORS), timeout_ms).await?)
        };
        let id = retry(client, None, begin).await;
        let nth = self.all.borrow().len();
        note!("{client} began transaction {nth} {id} for {input}");
        check!(
            self.all.borrow().iter().all(|it| it.id != id),
            "duplicate: two transactions have the id {id}"
        );
        self.all.borrow_mut().push(Transaction { id, input, outcome: Some(Outcome::Abort) });
        let is_complete = fill(client, id, nth as u64, position).await.is_some();
        if is_erratic {
            pause(300).await;
            if timeout_ms <= 2000 && one_in(8) {
                return note!("{client} leaves transaction {nth} to its timeout");
            }
        }
        let wanted = if !is_complete || (is_erratic && one_in(5)) { Outcome::Abort } else { Outcome::Commit };
        self.all.borrow_mut()[nth].outcome.take_if(|_| wanted == Outcome::Commit);
        let outcome = retry(client, None, async |broker| end(broker, id, wanted).await).await;
        note!("{client} asked to {wanted:?} transaction {nth}: {outcome:?}");
        if let Some(outcome) = outcome {
            count(if outcome == Outcome::Commit { Seen::Committed } else { Seen::Aborted });
            self.observe(nth, outcome);
        }
    }

    /// A worker closes its consumer after each message, so another worker can get the same one.
    async fn work(&self, client: &str, pause_ms: u64) {
        let name = &topic("input");
        loop {
            pause(pause_ms).await;
            let receive =
                async |broker: &Broker| Consumer::open(broker, name, "s", Shared).await?.receive().await;
            let input = retry(client, Some(name), receive).await;
            BEGINS.notify_waiters();
            pause(1).await;
            self.transact(client, input).await;
            ENDED.notify_waiters();
        }
    }

    async fn read(&self, local: &str) {
        let read = async |broker: &Broker| {
            let consumer = Consumer::exclusive(broker, &topic(local), "s").await?;
            loop {
                let (part, position) = consumer.receive().await?;
                note!("{local} reader got part {part} at {position}");
                self.observe(part as usize / 3, Outcome::Commit);
                consumer.ack(&[position], None).await?;
            }
        };
        retry(&format!("{local} reader"), Some(&topic(local)), read).await
    }
}

async fn none_is_open(broker: &Broker) -> Attempt {
    let admin = broker.admin.transactions();
    let mut open = 0;
    for coordinator in 0..COORDINATORS {
        open += admin.coordinator_stats(coordinator).await?.active;
    }
    for name in TOPICS {
        open += admin.buffer_stats(&topic(name), None).await?.open.len() as u64;
    }
    if open == 0 { Ok(()) } else { Err(format!("{open} transactions are open").into()) }
}

pub(super) async fn run() {
    let model = Model::default();
    let input = Log::new("input");
    let waiting = || input.confirmed.get().saturating_sub(model.processed.borrow().len() as u64);
    let produce = async {
        input.produce(1, async || until(|| waiting() < 2 || is_healed()).await).await;
        eventually(|| (waiting() > 0).then(|| format!("loss: {} inputs are in no transaction", waiting())))
            .await;
    };
    let mut clients = vec![produce.boxed_local(), model.work("worker", 500).boxed_local()];
    clients.extend(plan().script.is_none().then(|| model.work("rival", 2000).boxed_local()));
    clients.extend(["left", "right"].map(|name| model.read(name).boxed_local()));
    first(clients).await;
    in_time("the last transaction", retry("transaction admin", None, none_is_open).boxed_local()).await;
    let mut visible = BTreeSet::new();
    for part in [read_all("left", "audit").await, read_all("right", "audit").await].concat() {
        model.observe(part as usize / 3, Outcome::Commit);
        check!(visible.insert(part as usize), "duplicate: part {part} is stored twice");
    }
    for part in model.processed.take().into_values().flat_map(|nth| 3 * nth..3 * nth + 3) {
        check!(visible.contains(&part), "atomicity: part {part} of a committed transaction is missing");
    }
    let unacknowledged = read_all("input", "s").await;
    check!(
        unacknowledged.is_empty(),
        "atomicity: the processed inputs {unacknowledged:?} are unacknowledged"
    );
}
