//! Deduplication across unloads, crashes and failed appends.

use super::client::{Event as Wire, JAVA};
use super::workbench::{Workbench, entry, pair};
use super::*;
use geminga_broker_gateway::session::Producer;
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_proto::pulsar::MessageMetadata;

async fn start() -> Workbench {
    let bench = Workbench::start(Config::default()).await;
    bench.server.set_policies(|policies| policies.deduplication_enabled = Some(true)).await;
    bench
}

fn metadata(sequence_id: u64) -> MessageMetadata {
    MessageMetadata { producer_name: "p".to_owned(), sequence_id, ..Default::default() }
}

async fn submit(producer: &Producer, sends: impl IntoIterator<Item = MessageMetadata>) {
    let entries = sends.into_iter().map(|metadata| entry(&[pair("", "v")], metadata));
    producer.send(None, entries.collect(), None).await;
}

/// Whether each send was stored.
async fn send((client, producer): &(Arc<Recorder>, Producer), sends: Vec<MessageMetadata>) -> Vec<bool> {
    let ids: Vec<_> = sends.iter().map(|it| it.sequence_id).collect();
    let mut stored = Vec::new();
    submit(producer, sends).await;
    for id in ids {
        stored.push(match client.next().await {
            Event::Receipt(answered, _) if answered == id => true,
            Event::Duplicate(answered) if answered == id => false,
            other => panic!("{other:?} instead of the answer to {id}"),
        });
    }
    stored
}

#[tokio::test]
async fn repeated_sends_are_answered_in_order_and_stored_once() {
    let bench = start().await;
    let producer = bench.producer("p").await;
    assert_eq!(producer.1.last_sequence_id, None);
    let batch = |first, last| MessageMetadata { highest_sequence_id: Some(last), ..metadata(first) };
    let sends =
        vec![metadata(0), metadata(0), metadata(1), batch(2, 5), metadata(4), batch(4, 6), metadata(1)];
    assert_eq!(send(&producer, sends).await, [true, false, true, true, false, true, false]);
    assert_eq!(send(&bench.producer("other").await, vec![metadata(0)]).await, [true]);
    assert_eq!(bench.snapshot().await.ledger.entries, 5);

    bench.server.set_policies(|policies| policies.deduplication_enabled = Some(false)).await;
    assert_eq!(send(&producer, vec![metadata(0)]).await, [true]);
}

#[tokio::test]
async fn the_state_survives_crashes_and_trimming() {
    let bench = start().await;
    for round in 0..6 {
        let producer = bench.producer("p").await;
        let first = 10 * round;
        assert_eq!(producer.1.last_sequence_id, (first as i64).checked_sub(1).filter(|last| *last >= 0));
        let stored = send(&producer, (0..first + 10).map(metadata).collect()).await;
        assert_eq!(stored, (0..first + 10).map(|id| id >= first).collect::<Vec<_>>());
        if round % 3 == 2 { bench.topic().await.unload().await } else { bench.crash().await }
    }
    eventually("all ledgers are trimmed", async || bench.snapshot().await.ledger.entries == 0).await;
    bench.crash().await;
    assert_eq!(bench.producer("p").await.1.last_sequence_id, Some(59));
}

#[tokio::test]
async fn a_chunked_message_continues_after_a_crash() {
    let bench = start().await;
    let chunk = |id| MessageMetadata {
        uuid: Some("u".into()),
        num_chunks_from_msg: Some(3),
        chunk_id: Some(id),
        ..metadata(0)
    };
    assert_eq!(send(&bench.producer("p").await, vec![chunk(0), chunk(1)]).await, [true, true]);
    bench.crash().await;
    let sends = vec![chunk(1), chunk(2), chunk(0), chunk(2)];
    assert_eq!(send(&bench.producer("p").await, sends).await, [false, true, false, false]);
}

#[tokio::test]
async fn a_duplicate_is_not_confirmed_before_its_original_is_durable() {
    let bench = start().await;
    let producer = bench.producer("p").await;
    let bookie = bench.cluster.bookies.refs()[0].id.clone();
    bench.cluster.bookies.faults(&bookie, |faults| faults.hold_answers = true);
    submit(&producer.1, [metadata(0)]).await;
    submit(&producer.1, [metadata(0)]).await;
    bench.topic().await.settled().await;
    assert_eq!(producer.0.take_events(), []);
    bench.cluster.bookies.faults(&bookie, |faults| faults.hold_answers = false);
    bench.cluster.bookies.release(&bookie);
    assert!(matches!(
        [producer.0.next().await, producer.0.next().await],
        [Event::Receipt(0, _), Event::Duplicate(0)]
    ));
}

#[tokio::test]
async fn a_send_that_failed_is_no_duplicate() {
    let server = Server::start().await;
    server.set_policies(|policies| policies.deduplication_enabled = Some(true)).await;
    let mut client = server.connect(JAVA).await;
    client.named_producer(Some("p")).await.unwrap();
    // The first producer has stored the snapshot. The next one finds no ledger and cannot open one.
    server.admin.0.loaded_topic(&topic()).unwrap().unload().await;
    assert_eq!(client.event().await, Wire::ProducerClosed);
    server.switches.no_bookies.store(true, SeqCst);
    client.named_producer(Some("p")).await.unwrap();
    client.send(0).await;
    while client.event().await != Wire::ProducerClosed {}
    server.switches.no_bookies.store(false, SeqCst);
    client.named_producer(Some("p")).await.unwrap();
    client.publish(0..2).await;
    client.publish(1..3).await;
    assert_eq!(server.stored().await, [0, 1, 2]);
}

#[tokio::test]
async fn a_batch_that_declares_only_its_first_id_is_stored_if_it_is_partly_new() {
    let bench = start().await;
    // The first id, the number of messages, whether they are stored, and the last id after a crash.
    for (first, count, is_new, last) in
        [(1, 10, true, 10), (1, 10, false, 10), (1, 20, true, 20), (1, 20, false, 20), (2, 2, false, 20)]
    {
        let (client, producer) = bench.producer("p").await;
        let batch = entry(&vec![pair("", "v"); count], metadata(first));
        producer.send(None, vec![batch], None).await;
        assert_eq!(matches!(client.next().await, Event::Receipt(..)), is_new, "{count} from {first}");
        bench.crash().await;
        let (_, producer) = bench.producer("p").await;
        assert_eq!(producer.last_sequence_id, Some(last));
        bench.topic().await.unload().await;
    }
}
