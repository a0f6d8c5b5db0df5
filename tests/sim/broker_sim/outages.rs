//! Checks the cluster's reaction to one lasting fault. The seed selects the number of brokers and a cut's direction.

use crate::broker::Broker;
use crate::cluster::{running, topic};
use crate::faults::{bookies, brokers, ways};
use crate::metadata::owner_of;
use crate::network::cut;
use crate::plan::Outage;
use crate::process::Node;
use crate::shared::seed_runner::{Test, Totals, run_while, test};
use crate::sim::{Seen, check, counted, ms, note, now, pause, plan, sleep_ms};
use futures::future::join_all;
use geminga_broker_gateway::{Event, Message, PublishOptions, Publisher, Receiver, SubscribeOptions};
use geminga_broker_topic::Start;
use geminga_common::names::SubscriptionName;

pub(crate) fn tests() -> [Test; 7] {
    let cases = [
        ("topics_are_served_10_s_after_a_cut_from_the_bookies", Outage::OneLosesBookies, 3),
        ("topics_are_served_10_s_after_a_cut_from_the_brokers", Outage::OneLosesBrokers, 3),
        ("topics_are_served_5_s_after_a_freeze", Outage::OneFreezes, 3),
        ("no_broker_leaves_if_all_lose_the_bookies", Outage::AllLoseBookies, 2),
        ("no_broker_leaves_if_all_lose_each_other", Outage::AllLoseBrokers, 2),
        ("no_broker_leaves_if_all_freeze", Outage::AllFreeze, 2),
        ("no_broker_leaves_without_a_fault", Outage::NoFault, 1),
    ];
    cases.map(|(name, outage, seeds)| {
        test(name, move || {
            let mut totals = Totals::default();
            run_while(0..seeds, &format!("{outage:?},Log"), |case, report| {
                totals.add(case, &report);
                true
            });
            totals.violations
        })
    })
}

/// A client of a healthy broker, which is connected before the fault and has no timeout.
struct Probe(Publisher, Receiver);

impl Probe {
    async fn connect(broker: &Broker) -> Self {
        let topic = broker.session.topic(&topic("probe"));
        let client = broker.core.client("probe", "1");
        let name = SubscriptionName::parse("s").unwrap();
        let options = SubscribeOptions { name, durable: true, fifo: false, start: Start::Earliest };
        let mut receiver = topic.receiver(&client, options, ms(60_000)).await.unwrap();
        receiver.set_ceiling(10);
        Self(topic.publisher(&client, false).await.unwrap(), receiver)
    }

    /// Publishes a message and receives it.
    async fn round_trip(&mut self, limit_ms: u64) {
        let started = now();
        let payload = format!("{:?}", now());
        let round_trip = async {
            let message = Message { payload: payload.clone().into(), ..Message::default() };
            self.0.publish(&[message], PublishOptions::default()).await.unwrap();
            while !matches!(self.1.recv().await.unwrap(), Event::Delivery(it) if it.message.payload == payload)
            {
            }
        };
        let is_served = tokio::time::timeout(ms(limit_ms), round_trip).await.is_ok();
        check!(is_served, "progress: a topic is not served within {limit_ms} ms");
        note!("the probe took {:?}", now() - started);
    }
}

pub(crate) async fn run(outage: Outage) {
    // The namespace has one bundle.
    let (_, before) = owner_of(&topic("probe")).unwrap();
    let mut all = running();
    all.sort_by_key(|it| it.process.id != before.process);
    let owner = &all[0].process;
    let mut probe = Probe::connect(&all[1]).await;
    probe.round_trip(1000).await;
    sleep_ms(1000).await;
    pause(1000).await;
    let shape = plan().seed % 3;
    let of_all = |others: Vec<Node>| brokers().into_iter().flat_map(|it| ways(it, &others, shape)).collect();
    match outage {
        Outage::OneLosesBookies => cut(ways(owner.node, &bookies(), shape), probe.round_trip(10_000)).await,
        Outage::OneLosesBrokers => cut(ways(owner.node, &brokers(), shape), probe.round_trip(10_000)).await,
        Outage::OneFreezes => owner.freeze(probe.round_trip(5000)).await,
        Outage::AllLoseBookies => cut(of_all(bookies()), sleep_ms(20_000)).await,
        Outage::AllLoseBrokers => cut(of_all(brokers()), sleep_ms(20_000)).await,
        // Longer than an eviction takes, and shorter than the rest of any lease.
        Outage::AllFreeze => _ = join_all(all.iter().map(|it| it.process.freeze(sleep_ms(6000)))).await,
        Outage::NoFault => sleep_ms(20_000).await,
    }
    // The end of a fault must not make a broker leave either.
    sleep_ms(8000).await;
    let left = [Seen::Evicted, Seen::Isolated, Seen::LeaseLost].map(counted);
    let allowed = u64::from(outage <= Outage::OneFreezes);
    check!(
        left.iter().all(|it| *it <= allowed),
        "ownership: evictions, isolations and lost leases are {left:?}"
    );
}
