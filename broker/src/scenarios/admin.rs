//! The maximum message size, message indexes and backlog analysis.

use super::client::{CPP, Event, JAVA, send_frame};
use super::*;
use geminga_broker_admin::api::ApiError;
use geminga_broker_catalog::TopicRecord;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_proto::pulsar::{MessageIdData, ServerError};

/// Sends messages of 100, 2000, 2000 and 100 bytes in one write, to a topic that allows 1000.
async fn send_oversized(version: &str) -> (Server, Client) {
    let server = Server::start().await;
    let mut client = server.connect(version).await;
    client.producer().await.unwrap();
    let limit = |record: &mut TopicRecord| {
        record.policies.max_message_size = Some(1000);
        Ok(())
    };
    server.admin.0.namespaces().update_topic_record(&topic(), limit).await.unwrap();
    let frames = [100, 2000, 2000, 100].into_iter().zip(0..).map(|(bytes, id)| send_frame(id, None, bytes));
    client.write(&frames.flatten().collect::<Vec<u8>>()).await;
    assert_eq!(client.event().await, Event::Receipt(0));
    (server, client)
}

#[tokio::test]
async fn a_message_above_the_topics_limit_fails_in_order_and_is_not_stored() {
    let (server, mut java) = send_oversized(JAVA).await;
    assert_eq!(java.event().await, Event::SendError(1, ServerError::NotAllowedError));
    assert_eq!(java.event().await, Event::SendError(2, ServerError::NotAllowedError));
    assert_eq!(java.event().await, Event::Receipt(3));
    assert_eq!(server.stored().await, [0, 3]);

    let (server, mut cpp) = send_oversized(CPP).await;
    assert_eq!(cpp.event().await, Event::ProducerClosed);
    assert!(cpp.producer().await.unwrap_err().1.contains("the topic allows 1000"));
    assert_eq!(server.stored().await, [0]);
}

/// A topic whose three entries have the message indexes 0, 1 to 3, and 4.
async fn with_a_batch() -> (Server, Client) {
    let server = Server::start().await;
    let mut client = server.connect(JAVA).await;
    client.producer().await.unwrap();
    for (sequence_id, batch) in [(0, None), (1, Some(3)), (4, None)] {
        client.write(&send_frame(sequence_id, batch, 100)).await;
        assert_eq!(client.event().await, Event::Receipt(sequence_id));
    }
    (server, client)
}

#[tokio::test]
async fn an_entry_is_found_by_the_index_that_consumers_receive() {
    let (server, _) = with_a_batch().await;
    let indexes = async |subscription: &str, supports_entry_metadata| {
        let mut client = Client::connect_with(server.address, JAVA, supports_entry_metadata).await;
        client.subscribe(subscription, SubType::Exclusive, 10).await;
        [client.message().await.index, client.message().await.index, client.message().await.index]
    };
    assert_eq!(indexes("off", true).await, [None; 3]);
    let settings = server.admin.0.namespaces().settings();
    settings.set("exposingBrokerEntryMetadataToClientEnabled", Some("true")).await.unwrap();
    assert_eq!(indexes("unsupported", false).await, [None; 3]);
    assert_eq!(indexes("on", true).await, [0, 3, 4].map(Some));
    for (index, entry) in [(0, 0), (1, 1), (3, 1), (4, 2)] {
        assert_eq!(server.admin.find_by_index(&topic(), index).await.unwrap().entry, EntryId(entry));
    }
    assert!(matches!(server.admin.find_by_index(&topic(), 5).await, Err(ApiError::MessageNotFound(_))));
}

#[tokio::test]
async fn backlog_analysis_skips_acknowledged_entries_and_starts_at_a_position() {
    let (server, mut client) = with_a_batch().await;
    client.subscribe("s", SubType::Shared, 10).await;
    let ids = [client.message().await.id, client.message().await.id, client.message().await.id];
    let name = SubscriptionName::parse("s").unwrap();
    let counts = async |from| {
        let found = server.admin.analyze_backlog(&topic(), &name, from).await.unwrap();
        (found.entries, found.messages)
    };
    assert_eq!(counts(None).await, (3, 5));
    assert_eq!(counts(Some(Position::new(LedgerId(ids[1].ledger_id), EntryId(1)))).await, (2, 4));
    let after = |at: &MessageIdData| Position::new(LedgerId(at.ledger_id), EntryId(at.entry_id)).into();
    assert_eq!(server.admin.backlog_bytes_from(&topic(), after(&ids[2])).await.unwrap(), 0);
    client.ack(&ids[1], &[]).await;
    assert_eq!(counts(None).await, (2, 2));
}
