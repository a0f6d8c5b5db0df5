//! Permits and counters for batches that are redelivered after part of them was acknowledged.

use super::client::{CPP, Event, GO, JAVA, send_frame};
use super::*;
use geminga_proto::pulsar::command_subscribe::SubType;

/// Publishes three batches, and acknowledges all but the messages in `unacked` of each on subscription `s`.
async fn partly_acked(server: &Server, kind: SubType, size: i32, unacked: &[i64]) {
    let mut client = server.connect(JAVA).await;
    client.producer().await.unwrap();
    for first in [0, 1000, 2000] {
        client.write(&send_frame(first, Some(size), 2000)).await;
        assert_eq!(client.event().await, Event::Receipt(first));
    }
    client.subscribe("s", kind, 1000).await;
    for message in [client.message().await, client.message().await, client.message().await] {
        client.ack(&message.id, unacked).await;
    }
    client.close_consumer().await;
}

#[tokio::test]
async fn a_redelivered_batch_costs_the_permits_that_the_client_returns() {
    let cases = [(10, &[0b1][..], 1), (10, &[0b10_0000_0101], 3), (100, &[0b11], 2), (100, &[0, 0b1], 1)];
    for kind in [SubType::Exclusive, SubType::Shared, SubType::KeyShared] {
        for (library, returns_all) in [(JAVA, false), (GO, true), (CPP, true), ("Pulsar-Go-v0.12.0", false)] {
            for (size, unacked, left) in cases {
                let case = format!("{kind:?}, {library}, {size} messages, unacked {unacked:?}");
                let server = Server::start().await;
                partly_acked(&server, kind, size, unacked).await;
                let before = server.stats().await.subscriptions["s"].msg_out_counter;
                let mut client = server.connect(library).await;
                client.subscribe("s", kind, 500).await;
                for _ in 0..3 {
                    assert_eq!(client.message().await.ack_set[..unacked.len()], *unacked, "{case}");
                }
                let stats = &server.stats().await.subscriptions["s"];
                let cost = if returns_all { i64::from(size) } else { left };
                assert_eq!(stats.consumers[0].available_permits, 500 - 3 * cost, "{case}");
                assert_eq!(stats.msg_out_counter - before, 3 * left as u64, "{case}");
                if kind != SubType::Exclusive {
                    assert_eq!(stats.unacked_messages, 3 * left as u64, "{case}");
                }
            }
        }
    }
}

/// After a reload the entries are not cached, so the acknowledgement is stored before the batch size is
/// known.
#[tokio::test]
async fn a_batch_whose_unacked_bits_lie_beyond_its_end_is_not_redelivered() {
    let server = Server::start().await;
    let mut client = server.connect(JAVA).await;
    client.producer().await.unwrap();
    client.write(&send_frame(0, Some(10), 2000)).await;
    assert_eq!(client.event().await, Event::Receipt(0));
    client.publish(10..11).await;
    client.subscribe("s", SubType::Shared, 1).await;
    let batch = client.message().await;
    server.admin.unload_topic(&topic()).await.unwrap();

    let mut client = server.connect(JAVA).await;
    client.subscribe("s", SubType::Shared, 0).await;
    client.ack(&batch.id, &[-1 << 10]).await;
    client.close_consumer().await;
    client.subscribe("s", SubType::Shared, 1).await;
    assert_eq!(client.message().await.sequence_id, 10);
    assert_eq!(server.stats().await.subscriptions["s"].msg_backlog, 1);
}
