//! Later sends never overtake a retried send, and a send that can never be stored fails.

use super::client::Event::{Disconnected, ProducerClosed, Receipt, SendError};
use super::client::{CPP, GO, JAVA, send_frame};
use super::*;
use geminga_bookie_client::rpc::AddError;
use geminga_broker_catalog::{BacklogQuota, BacklogQuotaType, QuotaPolicy};
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_proto::pulsar::{CommandSend, ServerError};
use geminga_proto::replication::encode_send;

/// Fails the first send of a new topic, clears the fault, and sends more before reconnecting, as a pipelining
/// client does.
async fn later_sends_wait_for_the_reconnect(fault: impl Fn(&Server, bool)) {
    let server = Server::start().await;
    let mut client = server.connect(JAVA).await;
    // The fault must precede the producer, because a producer makes the topic open a ledger.
    server.admin.0.topic_or_auto_create(&topic()).await.unwrap();
    fault(&server, true);
    client.producer().await.unwrap();
    client.send(0).await;
    assert_eq!(client.event().await, SendError(0, ServerError::PersistenceError));
    fault(&server, false);
    client.send(1).await;
    assert_eq!(client.event().await, ProducerClosed);
    eventually("the producer is admitted again", async || client.producer().await.is_ok()).await;
    client.publish(0..3).await;
    assert_eq!(server.stored().await, [0, 1, 2]);
}

#[tokio::test]
async fn order_holds_when_there_are_no_bookies() {
    later_sends_wait_for_the_reconnect(|server, on| server.switches.no_bookies.store(on, SeqCst)).await;
}

#[tokio::test]
async fn order_holds_when_metadata_is_unavailable() {
    later_sends_wait_for_the_reconnect(|server, on| server.switches.metadata_down.store(on, SeqCst)).await;
}

#[tokio::test]
async fn order_holds_when_the_disk_is_full() {
    later_sends_wait_for_the_reconnect(|server, on| {
        server.bookie(|faults| faults.refuse_adds = on.then_some(AddError::DiskFull));
    })
    .await;
}

#[tokio::test]
async fn order_holds_when_a_client_repeats_a_send_after_a_checksum_error() {
    for library in [JAVA, GO] {
        let server = Server::start().await;
        let mut client = server.connect(library).await;
        client.producer().await.unwrap();
        let mut frames = [0, 1, 2].map(|n| send_frame(n, None, 100));
        *frames[1].last_mut().unwrap() ^= 1;
        client.write(&frames.concat()).await;
        for expected in [Receipt(0), SendError(1, ServerError::ChecksumError), ProducerClosed] {
            assert_eq!(client.event().await, expected, "{library}");
        }
        client.producer().await.unwrap();
        client.publish(1..3).await;
        assert_eq!(server.stored().await, [0, 1, 2], "{library}");
    }
}

/// Lowers the bookie's entry size limit and returns three SEND frames: message 0, an oversized batch of
/// messages 1 to 3, and message 4.
fn sends_around_an_oversized_batch(server: &Server) -> Vec<u8> {
    server.switches.entry_limit.store(200_000, SeqCst);
    [send_frame(0, None, 100), send_frame(1, Some(3), 300_000), send_frame(4, None, 100)].concat()
}

/// The Java client acts on a SEND_ERROR only if it names the highest sequence id of the oldest pending send.
#[tokio::test]
async fn an_oversized_send_is_rejected_after_the_receipts_before_it() {
    let server = Server::start().await;
    let mut client = server.connect(JAVA).await;
    client.producer().await.unwrap();
    server.bookie(|faults| faults.delay = Duration::from_millis(100));
    client.write(&sends_around_an_oversized_batch(&server)).await;
    for expected in [Receipt(0), SendError(3, ServerError::NotAllowedError), Receipt(4)] {
        assert_eq!(client.event().await, expected);
    }
    assert_eq!(server.stored().await, [0, 4]);
}

#[tokio::test]
async fn go_and_cpp_clients_are_made_to_fail_an_oversized_send() {
    for library in [GO, CPP] {
        let server = Server::start().await;
        let mut client = server.connect(library).await;
        client.producer().await.unwrap();
        client.publish(0..1).await;
        server.switches.entry_limit.store(200_000, SeqCst);
        client.write(&send_frame(1, None, 300_000)).await;
        while client.event().await != Disconnected {}

        // The client has learned the new limit, but resends its pending messages.
        let mut client = server.connect(library).await;
        client.producer().await.unwrap();
        client.write(&[send_frame(1, None, 300_000), send_frame(2, None, 100)].concat()).await;
        assert_eq!(client.event().await, ProducerClosed, "{library}");
        let (error, text) = client.producer().await.unwrap_err();
        assert_eq!(error, ServerError::ProducerBlockedQuotaExceededException);
        assert!(text.starts_with("GM-3004"), "{text}");
        client.producer().await.unwrap();
        client.publish(3..4).await;
        assert_eq!(server.stored().await, [0, 3], "{library}");
    }
}

#[tokio::test]
async fn a_java_client_is_made_to_learn_a_lower_limit_for_its_chunks() {
    let server = Server::start().await;
    let mut client = server.connect(JAVA).await;
    client.producer().await.unwrap();
    server.switches.entry_limit.store(200_000, SeqCst);
    let mut frame = bytes::BytesMut::new();
    encode_send(
        CommandSend { is_chunk: Some(true), ..Default::default() },
        &[],
        &vec![0; 300_000],
        &mut frame,
    );
    client.write(&frame).await;
    assert!(matches!(client.event().await, Disconnected | ProducerClosed));
}

/// A client ignores receipts that follow CLOSE_PRODUCER, and would retry or fail sends that were stored.
#[tokio::test]
async fn a_producer_gets_its_receipts_before_a_quota_or_an_unload_closes_it() {
    for by_quota in [true, false] {
        let server = Server::start().await;
        let mut client = server.connect(CPP).await;
        let mut consumer = server.connect(CPP).await;
        consumer.subscribe("s", SubType::Shared, 0).await;
        client.producer().await.unwrap();
        client.publish(0..1).await;
        server.bookie(|faults| faults.hold_answers = true);
        client.send(1).await;
        eventually("the send arrives", async || server.stats().await.msg_in_counter == 2).await;
        if by_quota {
            let quota =
                BacklogQuota { limit_size: 1, limit_time: -1, policy: Some(QuotaPolicy::ProducerException) };
            let set = |policies: &mut Policies| {
                policies.backlog_quota_map.insert(BacklogQuotaType::DestinationStorage, quota.clone());
            };
            server.set_policies(set).await;
            eventually("the quota is enforced", async || server.stats().await.publish_wait_reason.is_some())
                .await;
        } else {
            let topic = server.admin.0.loaded_topic(&topic()).unwrap();
            // The request is sent at once; its result is not awaited.
            drop(topic.admin(geminga_broker_topic::AdminRequest::Unload));
        }
        server.bookie(|faults| faults.hold_answers = false);
        server.bookies.release(&server.bookies.refs()[0].id);
        assert_eq!(client.event().await, Receipt(1), "by quota: {by_quota}");
        assert_eq!(client.event().await, ProducerClosed, "by quota: {by_quota}");
    }
}
