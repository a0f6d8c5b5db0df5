//! Hand-over, split, the balancer and eviction on whole cores. `tests/sim/broker_sim` adds faults at every step.

use crate::maintenance::orphans::delete_unused_cursor_logs;
use crate::maintenance::start_balancing;
use crate::simulated_cluster::{Broker, Cluster};
use bytes::Bytes;
use futures::future::join_all;
use geminga_broker_catalog::BundlesData;
use geminga_broker_cluster::ownership::orphans::unused_cursor_logs;
use geminga_broker_cluster::placement::{BundleError, SplitAt};
use geminga_broker_gateway::session::{Producer, SubscribeOptions};
use geminga_broker_rules::Reply;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{Ack, AckedId, ConsumerSpec, InitialPosition};
use geminga_common::ids::Position;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

struct World {
    cluster: Cluster,
    brokers: Vec<Broker>,
}

impl World {
    async fn new(brokers: usize) -> Self {
        let mut world = Self { cluster: Cluster::new().await, brokers: Vec::new() };
        for _ in 0..brokers {
            world.add_broker().await;
        }
        world
    }

    async fn add_broker(&mut self) {
        let broker = self.cluster.add_broker().await;
        self.join(broker).await;
    }

    async fn join(&mut self, broker: Broker) {
        let core = &broker.server.core;
        let id = broker.id.clone();
        let peers = core.peers().clone();
        let is_leader = move || peers.all().first().is_some_and(|first| first.member.id == id);
        start_balancing(&broker.server.node.topics, &broker.server.node.balancing, is_leader);
        self.brokers.push(broker);
        // Let the others see and ping it.
        sleep(Duration::from_millis(300)).await;
    }

    fn running(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.iter().filter(|broker| !broker.server.core.tasks().token().is_cancelled())
    }
}

fn namespace() -> NamespaceName {
    NamespaceName::parse("public/simulated").unwrap()
}

fn whole() -> Bundle {
    Bundle::parse("public/simulated/0x00000000_0xffffffff").unwrap()
}

/// A topic with a connected producer and consumer.
struct Traffic {
    name: TopicName,
    producer: Producer,
    sent: Arc<Recorder>,
    received: Arc<Recorder>,
    /// The messages that have a receipt and are not acknowledged.
    unread: Vec<Position>,
}

/// The running broker that serves a topic, once there is one.
async fn owner<'w>(world: &'w World, name: &TopicName) -> &'w Broker {
    for _ in 0..50 {
        let found = world.running().last().unwrap().server.session.lookup(name).await;
        if let Some(owner) =
            world.running().find(|broker| found.as_ref().is_ok_and(|found| found.member.id == broker.id))
        {
            return owner;
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("{name} has no running owner after 5 s");
}

fn subscription(client: &Arc<Recorder>) -> (ConsumerSpec, SubscribeOptions) {
    let spec = ConsumerSpec { initial: InitialPosition::Earliest, ..client.consumer_spec("s") };
    (spec, SubscribeOptions { create_topic: true, schema: None })
}

/// Creates topics, each with three messages of which the second is acknowledged.
async fn start_traffic(world: &World, bundles: u32, topics: usize) -> Vec<Traffic> {
    let namespaces = world.brokers[0].server.admin.namespaces();
    let mut policies = namespaces.initial_policies();
    policies.bundles = BundlesData::equal(bundles);
    namespaces.create_namespace(&namespace(), &policies).await.unwrap();
    sleep(Duration::from_millis(10)).await;
    let start = async |n: usize| {
        let name = TopicName::parse(&format!("persistent://{}/t{}", namespace(), n * 37)).unwrap();
        let server = &owner(world, &name).await.server;
        let sent = Recorder::new();
        let received = Recorder::new();
        let (spec, options) = subscription(&received);
        let consumer = server.session.subscribe(&name, spec, &options).await.unwrap();
        let mut unread = server.publish(&name, vec![Bytes::from_static(b"before"); 3]).await;
        let (receipt, durable) = Reply::channel();
        let ids = vec![AckedId { position: unread.remove(1), batch_size: 0, ack_set: Vec::new() }];
        consumer.ack(Ack { cumulative: false, ids, properties: Vec::new(), receipt: Some(receipt) });
        durable.await.unwrap();
        let producer = server.session.producer(&name, sent.producer_spec(), None).await.unwrap();
        Traffic { name, producer, sent, received, unread }
    };
    join_all((0..topics).map(start)).await
}

/// Publishes once more to each topic, and reads its subscription to the end.
async fn verify(world: &World, traffic: Vec<Traffic>, run: &str) {
    for Traffic { name, sent, mut unread, .. } in traffic {
        let server = &owner(world, &name).await.server;
        let reader = Recorder::new();
        server.admin.topic(&name).await.unwrap().unload().await;
        let last = server.publish(&name, vec![Bytes::from_static(b"after")]).await;
        let receipts = sent.take_events().into_iter();
        unread.extend(
            receipts.filter_map(|event| if let Event::Receipt(_, at) = event { Some(at) } else { None }),
        );
        unread.extend(&last);
        let (spec, options) = subscription(&reader);
        server.session.subscribe(&name, spec, &options).await.unwrap().flow(100);
        let mut read = Vec::new();
        while read.last() != last.last() {
            let Event::Entry(at, ..) = reader.next().await else { panic!("{run}: {name} was closed") };
            read.push(at);
        }
        assert_eq!(read, unread, "{run}: {name}");
    }
    for broker in world.running() {
        delete_unused_cursor_logs(broker.server.node.topics.clone(), false).await;
    }
    assert_eq!(
        unused_cursor_logs(&*world.cluster.store, &world.cluster.keys, None).await.unwrap(),
        [],
        "{run}"
    );
    let owned: Vec<Bundle> =
        world.running().flat_map(|broker| broker.server.node.topics.bundles.ownership.bundles()).collect();
    let boundaries = world.running().last().unwrap().server.admin.namespaces().boundaries();
    assert!(
        owned.iter().all(|bundle| boundaries.contains(bundle)),
        "{run}: a retired bundle is among {owned:?}"
    );
    assert_eq!(owned.iter().collect::<BTreeSet<_>>().len(), owned.len(), "{run}: a bundle has two owners");
}

#[tokio::test(start_paused = true)]
async fn clients_get_their_receipts_and_then_the_successors_address() {
    let world = World::new(3).await;
    let traffic = start_traffic(&world, 1, 1).await;
    let successor = &world.brokers[1].id;
    let balancing = world.brokers[0].server.node.balancing();
    assert_eq!(
        balancing.unload(&whole(), Some("nobody:1")).await,
        Err(BundleError::UnknownBroker("nobody:1".into()))
    );
    world.brokers[2].server.send(&traffic[0].producer, [Bytes::from_static(b"during")]).await;
    balancing.unload(&whole(), Some(successor)).await.unwrap();
    let events = traffic[0].sent.take_events();
    assert!(matches!(&events[..], [Event::Receipt(..), Event::Moved(to)] if to == successor), "{events:?}");
    assert_eq!(traffic[0].received.take_events(), [Event::Moved(successor.clone())]);
    assert_eq!(owner(&world, &traffic[0].name).await.id, *successor);
}

#[tokio::test(start_paused = true)]
async fn a_broker_with_old_boundaries_cannot_acquire_a_split_bundle() {
    let world = World::new(2).await;
    let traffic = start_traffic(&world, 1, 4).await;
    let split = async || world.brokers[0].server.node.balancing().split(&whole(), SplitAt::Middle).await;
    assert_eq!(split().await.unwrap().len(), 2);
    assert_eq!(split().await, Err(BundleError::NoSuchBundle));
    verify(&world, traffic, "after a split").await;
}

#[tokio::test(start_paused = true)]
async fn bundles_spread_over_a_new_broker_and_over_the_survivors_of_a_crash() {
    let mut world = World::new(2).await;
    let traffic = start_traffic(&world, 8, 120).await;
    let counts = async |world: &World| {
        let mut counts = vec![0; world.brokers.len()];
        for one in &traffic {
            let owner = owner(world, &one.name).await;
            owner.server.admin.topic(&one.name).await.unwrap();
            counts[world.brokers.iter().position(|broker| broker.id == owner.id).unwrap()] += 1;
        }
        counts
    };
    assert!(counts(&world).await.iter().all(|count| *count >= 42), "{:?}", counts(&world).await);
    world.add_broker().await;
    sleep(Duration::from_secs(12)).await;
    let before = counts(&world).await;
    assert!(before[2] >= 24, "{before:?}");
    world.cluster.kill(&world.brokers[0]);
    let after = counts(&world).await;
    assert!(after[0] == 0 && after[2] > before[2], "{before:?} became {after:?}");
    verify(&world, traffic, "after balancing").await;
}

#[tokio::test(start_paused = true)]
async fn unloaded_topics_still_count_for_their_tenant_after_a_split() {
    let world = World::new(1).await;
    let node = &world.brokers[0].server.node;
    start_traffic(&world, 1, 4).await;
    let split = async {
        sleep(Duration::from_secs(1)).await;
        node.balancing().split(&whole(), SplitAt::Middle).await.unwrap();
        sleep(Duration::from_secs(6)).await;
    };
    tokio::select! {
        () = node.usage.clone().run() => unreachable!("it never returns"),
        () = split => assert_eq!(node.tenant_usage_on_broker()[namespace().tenant()].topics, 4),
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_broker_is_evicted_per_lease_period() {
    let world = World::new(4).await;
    world.brokers[1..3].iter().for_each(|broker| world.cluster.kill(broker));
    sleep(Duration::from_secs(30)).await;
    assert_eq!(world.brokers[0].server.core.peers().all().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_restart_of_an_evicted_broker_allows_the_next_eviction() {
    let mut world = World::new(3).await;
    for victim in [1, 2] {
        world.cluster.kill(&world.brokers[victim]);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(world.brokers[0].server.core.peers().all().len(), 2);
        let restarted = world.cluster.start_broker(world.brokers[victim].id.clone()).await;
        world.join(restarted).await;
    }
}
