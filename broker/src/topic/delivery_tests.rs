//! What is queued for a client stays bounded, and all of it comes, in order.
#![allow(clippy::disallowed_methods)] // real time: the peer is a real socket

use super::super::TopicHandle;
use super::super::farewell::tests::{Heard, broker, broker_of, name, spec};
use super::super::messages::{
    AccessMode, Admission, InitialPosition, Publish, SeekTarget, Send, Subscribe, SubscribeOutcome,
};
use super::super::outbox::{Batch, Outbox};
use super::super::peer::Peer;
use super::super::sending::drain;
use super::*;
use crate::namespace::{Policies, Retention};
use crate::{Broker, Config};
use bytes::{Bytes, BytesMut};
use geminga_bookie_client::memory::MemoryBookies;
use geminga_common::config::ByteSize;
use geminga_common::ids::{ConsumerId, EntryId, RequestId};
use geminga_common::lane::Lane;
use geminga_common::names::TopicName;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const MIB: usize = 1 << 20;

/// The client of a peer; it is written to until the task is aborted.
async fn client(peer: &Arc<Peer>) -> (Heard, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (ours, theirs) = tokio::join!(TcpStream::connect(listener.local_addr().unwrap()), listener.accept());
    let (peer, socket) = (peer.clone(), ours.unwrap().into_split().1);
    let writes = tokio::spawn(async move { drain(&peer, socket, &Lane::here()).await });
    (Heard { socket: theirs.unwrap().0, buffer: BytesMut::new() }, writes)
}

/// Stores entries of one size and waits for their receipts.
async fn publish(broker: &Arc<Broker>, topic: &TopicHandle, count: u64, size: usize) {
    let peer = Peer::new(broker.next_id(), "/p".into());
    let add = spec(&peer, 1, AccessMode::Shared);
    let admission = topic.ask(|reply| Message::AddProducer(add, reply)).await.unwrap();
    let Admission::Admitted(admitted) = admission else { panic!("the name is held") };
    let send = |n: u64| Send {
        sequence_id: n,
        highest_sequence_id: None,
        messages: 1,
        publish_ms: 0,
        payload: Bytes::from(vec![n as u8; size]).into(),
        chunk: false,
    };
    let permit = broker.publish_budget.take(0).await;
    let sends = (0..count).map(send).collect();
    topic.put(Message::Publish(Publish { producer: admitted.key, sends, rejection: None, permit }));
    let (mut client, _writes) = client(&peer).await;
    for _ in 0..count {
        assert_eq!(client.next().await.unwrap().r#type(), Type::SendReceipt);
    }
}

/// A consumer that starts at the first message; its subscription is gone when it is.
async fn subscribe(
    topic: &TopicHandle,
    peer: &Arc<Peer>,
    id: u64,
    name: &str,
    kind: SubscriptionType,
) -> ConsumerKey {
    let subscribe = Box::new(Subscribe {
        peer: peer.clone(),
        id: ConsumerId(id),
        request: RequestId(id),
        name: format!("c{id}"),
        subscription: SubscriptionName::parse(name).unwrap(),
        kind,
        priority: 0,
        durable: false,
        start: Some(SeekTarget::Earliest),
        initial: InitialPosition::Earliest,
        rollback_secs: 0,
        metadata: Default::default(),
        properties: Default::default(),
        key_shared: Default::default(),
        allow_out_of_order: false,
        epoch: None,
        may_create: true,
        replicated: false,
        reads_compacted: false,
    });
    match topic.ask(|reply| Message::Subscribe(subscribe, reply)).await.unwrap() {
        SubscribeOutcome::Subscribed(key) => key,
        SubscribeOutcome::HeldBy(..) => panic!("{name} is held"),
    }
}

/// Asks the topic's owner.
async fn look<T: std::marker::Send + 'static>(
    topic: &TopicHandle,
    look: impl FnOnce(&mut Worker) -> T + std::marker::Send + 'static,
) -> T {
    let ask =
        |reply: Reply<T>| Message::Done(Box::new(move |worker: &mut Worker| reply.send(Ok(look(worker)))));
    topic.ask(ask).await.unwrap()
}

/// Returns when everything that was put in is handled and nothing is being read.
async fn settled(topic: &TopicHandle) {
    look(topic, |_| ()).await;
    while look(topic, |w| w.unfinished || w.subscriptions.values().any(|sub| sub.reading.is_some())).await {
        tokio::task::yield_now().await;
    }
}

/// The next message: whose it is, its entry, and how often it was given back.
async fn message(client: &mut Heard) -> (u64, u64, u32) {
    let message = client.next().await.unwrap().message.expect("a message");
    (message.consumer_id, message.message_id.entry_id, message.redelivery_count())
}

#[tokio::test]
async fn what_a_consumer_held_is_sent_again_a_few_megabytes_at_a_time() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared] {
        let (broker, peer) = (broker().await, Peer::new(1, "/c".into()));
        let topic = broker.topic(&name(), true).await.unwrap();
        publish(&broker, &topic, 12, MIB).await;
        let key = subscribe(&topic, &peer, 1, "s", kind).await;
        topic.put(Message::Flow(key, 1000));
        let (mut first, writes) = client(&peer).await;
        for entry in 0..12 {
            assert_eq!(message(&mut first).await, (1, entry, 0), "{kind}");
        }
        settled(&topic).await;
        writes.abort();
        assert!(writes.await.is_err(), "the client takes nothing any more");
        topic.put(Message::Redeliver(Redeliver { consumer: key, positions: None, epoch: None }));
        settled(&topic).await;
        let queued = peer.outbox.queued();
        assert!((MIB..7 * MIB).contains(&queued), "{queued} bytes at once, {kind}");
        let (mut again, _writes) = client(&peer).await;
        for entry in 0..12 {
            assert_eq!(message(&mut again).await, (1, entry, 1), "{kind}");
        }
    }
}

#[tokio::test]
async fn many_consumers_of_one_client_share_the_room_that_it_has() {
    let (broker, peer) = (broker().await, Peer::new(1, "/c".into()));
    let topic = broker.topic(&name(), true).await.unwrap();
    publish(&broker, &topic, 6, MIB / 2).await;
    for id in 0..40 {
        let key = subscribe(&topic, &peer, id, &format!("s{id}"), SubscriptionType::Exclusive).await;
        topic.put(Message::Flow(key, 1000));
    }
    settled(&topic).await;
    let queued = peer.outbox.queued();
    assert!(queued < Outbox::FULL_BYTES + 4 * MIB, "{queued} bytes wait for one client");
    let (mut client, _writes) = client(&peer).await;
    let mut seen = [0; 40];
    for _ in 0..40 * 6 {
        let (id, entry, _) = message(&mut client).await;
        assert_eq!(entry, seen[id as usize], "consumer {id}");
        seen[id as usize] += 1;
    }
    assert_eq!(seen, [6; 40]);
}

/// A reader seeks, and its subscription waits for it, but not for ever.
#[tokio::test]
async fn a_reader_that_seeks_finds_its_place_and_one_that_stays_away_leaves_nothing() {
    let (broker, peer) = (broker().await, Peer::new(1, "/c".into()));
    let topic = broker.topic(&name(), true).await.unwrap();
    publish(&broker, &topic, 6, 10).await;
    let reader = SubscriptionName::parse("reader").unwrap();
    let seek = async |key, entry| {
        let first = look(&topic, |worker| worker.ledger.first_position()).await;
        let to = SeekTarget::Entry(Position::new(first.ledger, EntryId(entry)), Vec::new());
        let subscription = reader.clone();
        topic.ask(|reply| Message::Seek { subscription, asks: Some(key), to, reply }).await.unwrap();
    };
    let time_passes = async || {
        let late = |worker: &mut Worker| worker.returning.values_mut().for_each(|until| *until = Mono::ZERO);
        look(&topic, late).await;
        look(&topic, |worker| worker.subscriptions.len()).await
    };
    let key = subscribe(&topic, &peer, 1, "reader", SubscriptionType::Exclusive).await;
    seek(key, 4).await;
    assert_eq!(look(&topic, |worker| worker.subscriptions.len()).await, 1, "it is waited for");
    let key = subscribe(&topic, &peer, 1, "reader", SubscriptionType::Exclusive).await;
    assert_eq!(time_passes().await, 1, "it is back");
    topic.put(Message::Flow(key, 1000));
    let (mut client, _writes) = client(&peer).await;
    assert_eq!(client.next().await.unwrap().r#type(), Type::CloseConsumer);
    assert_eq!(message(&mut client).await, (1, 4, 0), "where it sought");
    assert_eq!(message(&mut client).await, (1, 5, 0));
    seek(key, 5).await;
    assert_eq!(client.next().await.unwrap().r#type(), Type::CloseConsumer);
    let key = subscribe(&topic, &peer, 2, "reader", SubscriptionType::Exclusive).await;
    topic.put(Message::Flow(key, 1));
    assert_eq!(message(&mut client).await, (2, 0, 0), "another one begins where it says");
    seek(key, 2).await;
    assert_eq!(time_passes().await, 0, "it stays away");
}

/// A topic whose first messages only the bookie has, and such a bookie that keeps its answers from now on when it is told to.
async fn cold(bookies: &MemoryBookies) -> (Arc<Broker>, TopicHandle) {
    let config = Config { cache: ByteSize(4 * MIB as u64), ..Config::default() };
    let broker = broker_of(config, bookies.clone()).await;
    let topic = broker.topic(&name(), true).await.unwrap();
    publish(&broker, &topic, 16, MIB).await;
    (broker, topic)
}

/// Waits until so many reads of a topic are under way.
async fn reading(topic: &TopicHandle, count: usize) {
    let under_way = |w: &mut Worker| w.subscriptions.values().filter(|sub| sub.reading.is_some()).count();
    let reached = async {
        while look(topic, under_way).await < count {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reached).await.expect("it is read");
}

#[tokio::test]
async fn who_waits_for_storage_holds_up_nobody_else_on_its_connection() {
    let (bookies, peer) = (MemoryBookies::new(1), Peer::new(1, "/c".into()));
    let (broker, topic) = cold(&bookies).await;
    for id in 0..4 {
        let key = subscribe(&topic, &peer, id, &format!("s{id}"), SubscriptionType::Exclusive).await;
        topic.put(Message::Flow(key, 1000));
        settled(&topic).await;
    }
    let other = TopicName::parse("persistent://public/default/other").unwrap();
    let other = broker.topic(&other, true).await.unwrap();
    let key = subscribe(&other, &peer, 9, "s", SubscriptionType::Exclusive).await;
    publish(&broker, &other, 2, 10).await;
    other.put(Message::Flow(key, 1));
    settled(&other).await;
    other.put(Message::Flow(key, 1000));
    settled(&other).await;
    let bookie = bookies.refs()[0].id.clone();
    bookies.faults(&bookie, |faults| faults.hold_answers = true);
    let (mut client, _writes) = client(&peer).await;
    let mut seen = [0; 10];
    while seen[9] < 2 {
        let (id, entry, _) = message(&mut client).await;
        assert_eq!(entry, seen[id as usize], "consumer {id}");
        seen[id as usize] += 1;
    }
    // Nor do those that wait for storage themselves hold up each other for long.
    reading(&topic, 4).await;
    bookies.release(&bookie);
    while seen != [16, 16, 16, 16, 0, 0, 0, 0, 0, 2] {
        let (id, entry, _) = message(&mut client).await;
        assert_eq!(entry, seen[id as usize], "consumer {id}");
        seen[id as usize] += 1;
    }
}

#[tokio::test]
async fn what_was_read_in_its_turn_is_queued_although_others_filled_the_queue_meanwhile() {
    let (bookies, peer) = (MemoryBookies::new(1), Peer::new(1, "/c".into()));
    let (_broker, topic) = cold(&bookies).await;
    let key = subscribe(&topic, &peer, 1, "s", SubscriptionType::Exclusive).await;
    topic.put(Message::Flow(key, 1000));
    settled(&topic).await;
    let bookie = bookies.refs()[0].id.clone();
    bookies.faults(&bookie, |faults| faults.hold_answers = true);
    assert!(peer.outbox.take(&mut Batch::default()).await);
    reading(&topic, 1).await;
    peer.outbox.frame(|out| out.resize(Outbox::FULL_BYTES, 0));
    bookies.release(&bookie);
    settled(&topic).await;
    let queued = peer.outbox.queued();
    assert!((Outbox::FULL_BYTES + MIB..3 * Outbox::FULL_BYTES).contains(&queued), "{queued} bytes");
}

#[tokio::test]
async fn messages_of_closed_ledgers_are_queued_as_old_ones() {
    let (bookies, peer) = (MemoryBookies::new(1), Peer::new(1, "/c".into()));
    let config = Config { ledger_entries: 2, ..Config::default() };
    let broker = broker_of(config, bookies).await;
    let keeps = |policies: &mut Policies| {
        policies.retention_policies = Some(Retention { time_minutes: -1, size_mb: -1 });
        Ok(())
    };
    broker.namespaces.update_policies(name().namespace(), keeps).await.unwrap();
    let topic = broker.topic(&name(), true).await.unwrap();
    let key = subscribe(&topic, &peer, 1, "s", SubscriptionType::Exclusive).await;
    publish(&broker, &topic, 5, 10).await;
    let last = look(&topic, |worker| worker.ledger.last_confirmed()).await.unwrap();
    assert!(look(&topic, move |worker| !worker.ledger.has_closed(last.ledger)).await);
    let mut old = Vec::new();
    for entry in 0..5 {
        topic.put(Message::Flow(key, 1));
        settled(&topic).await;
        let mut batch = Batch::default();
        let taken = tokio::time::timeout(Duration::from_secs(20), peer.outbox.take(&mut batch)).await;
        assert_eq!(taken, Ok(true), "entry {entry}");
        old.push(batch.has_old);
    }
    assert_eq!(old, [true, true, true, true, false]);
}
