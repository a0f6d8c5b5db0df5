//! Topic, subscription, producer and consumer stats follow what clients and administrators do.

use crate::admin_support::{Server, has_fields, metadata, now_ms};
use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_subscribe::{InitialPosition, SubType};
use geminga_proto::pulsar::{self as wire, BaseCommand, KeySharedMeta, KeyValue, MessageMetadata};
use geminga_tests::wire::Wire;
use serde_json::{Value, json};

fn positive(stats: &Value, fields: &[&str]) -> Result<()> {
    for field in fields {
        ensure!(stats[field].as_f64().is_some_and(|value| value > 0.0), "{field} is not positive in {stats}");
    }
    Ok(())
}

fn delayed_until(ms: u64) -> MessageMetadata {
    MessageMetadata { deliver_at_time: Some(ms as i64), ..metadata() }
}

fn backlog(all: u64, delayed: u64) -> Value {
    json!({ "msgBacklog": all, "msgDelayed": delayed, "msgBacklogNoDelayed": all - delayed })
}

/// Subscribes to topic `t` as `s`, with settings that the plain test client does not offer.
fn subscribe_with(server: &Server, change: impl FnOnce(&mut wire::CommandSubscribe)) -> Result<Wire> {
    let mut subscribe = wire::CommandSubscribe {
        topic: "t".into(),
        subscription: "s".into(),
        consumer_id: 1,
        initial_position: Some(InitialPosition::Earliest as i32),
        ..Default::default()
    };
    change(&mut subscribe);
    let mut wire = Wire::connect(&server.process.pulsar)?;
    let subscribe = Some(Box::new(subscribe));
    wire.send(&BaseCommand { r#type: Type::Subscribe as i32, subscribe, ..Default::default() })?;
    wire.expect(|command| command.success.is_some())?;
    Ok(wire)
}

#[test]
fn delayed_messages_leave_the_stats_however_they_are_acknowledged() -> Result<()> {
    let server = Server::start()?;
    for (topic, kind) in [("shared", SubType::Shared), ("keyed", SubType::KeyShared)] {
        let mut consumer = server.consumer(topic, "s", kind)?;
        let mut producer = server.producer(topic)?;
        let mut send = || producer.send_with(delayed_until(now_ms() + 3_600_000), b"later");
        let ids = (0..10).map(|_| send()).collect::<Result<Vec<_>>>()?;
        positive(
            &server.await_subscription(topic, "s", &backlog(10, 10))?,
            &["delayedMessageIndexSizeInBytes"],
        )?;
        positive(&server.get(&format!("{topic}/stats"))?, &["delayedMessageIndexSizeInBytes"])?;
        let post =
            |action: &str, body: &str| server.call("POST", &format!("{topic}/subscription/s/{action}"), body);

        post("skip/2", "")?;
        let stats = server.subscription(topic, "s")?;
        has_fields(&stats, &backlog(8, 8))?;
        positive(&stats, &["lastMarkDeleteAdvancedTimestamp"])?;
        post("expireMessages", &json!({ "ledgerId": ids[3].ledger_id, "entryId": 3 }).to_string())?;
        has_fields(&server.subscription(topic, "s")?, &backlog(6, 6))?;
        consumer.ack(1, vec![ids[7].clone()])?;
        has_fields(&server.subscription(topic, "s")?, &backlog(5, 5))?;
        post("skip_all", "")?;
        producer.send()?;
        let stats = server.subscription(topic, "s")?;
        has_fields(&stats, &backlog(1, 0))?;
        has_fields(&stats, &json!({ "delayedMessageIndexSizeInBytes": 0, "totalMsgExpired": 2 }))?;
    }
    Ok(())
}

#[test]
fn a_delayed_message_that_is_due_counts_as_backlog_without_a_consumer() -> Result<()> {
    let server = Server::start()?;
    let mut consumer = server.consumer("t", "s", SubType::Shared)?;
    let mut producer = server.producer("t")?;
    producer.send_with(delayed_until(now_ms() + 1500), b"soon")?;
    producer.send_with(delayed_until(now_ms() + 3_600_000), b"later")?;
    producer.send()?;
    while consumer.message()?.payload != "plain" {}
    drop(consumer);
    server.await_subscription("t", "s", &backlog(3, 1)).map(drop)
}

#[test]
fn a_subscription_that_has_not_read_yet_is_positioned_at_its_first_message() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "t/subscription/s", "")?;
    let first = server.producer("t")?.send()?;
    let expected = json!({ "readPosition": format!("{}:{}", first.ledger_id, first.entry_id) });
    has_fields(&server.get("t/internalStats")?["cursors"]["s"], &expected)?;
    server.call("PUT", "t/unload", "")?;
    has_fields(&server.get("t/internalStats")?["cursors"]["s"], &expected)
}

#[test]
fn a_subscription_keeps_its_type_when_its_consumers_leave() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "t/subscription/s", "")?;
    server.producer("t")?.send()?;
    has_fields(&server.subscription("t", "s")?, &json!({ "type": "None" }))?;
    let mut consumer = server.consumer("t", "s", SubType::Shared)?;
    consumer.message()?;
    drop(consumer);
    let expected = json!({ "consumers": [], "type": "Shared", "keySharedMode": null, "msgInReplay": 0 });
    server.await_subscription("t", "s", &expected)?;
    drop(subscribe_with(&server, |subscribe| {
        subscribe.sub_type = SubType::KeyShared as i32;
        let meta = KeySharedMeta { allow_out_of_order_delivery: Some(true), ..Default::default() };
        subscribe.key_shared_meta = Some(meta);
    })?);
    let expected = json!({
        "consumers": [], "type": "Key_Shared", "keySharedMode": "AUTO_SPLIT", "allowOutOfOrderDelivery": true,
    });
    server.await_subscription("t", "s", &expected).map(drop)
}

#[test]
fn topic_counters_outlive_a_reader_and_its_backlog_does_not_count() -> Result<()> {
    let server = Server::start()?;
    server.producer("t")?.send_batch(5)?;
    let mut reader = subscribe_with(&server, |subscribe| {
        subscribe.durable = Some(false);
        subscribe.subscription_properties = vec![KeyValue { key: "a".into(), value: "b".into() }];
    })?;
    reader.flow(1, 10)?;
    reader.message()?;
    let stats = server.get("t/stats")?;
    has_fields(&stats, &json!({ "backlogSize": 0, "oldestBacklogMessageAgeSeconds": -1 }))?;
    has_fields(&stats["subscriptions"]["s"], &json!({ "subscriptionProperties": { "a": "b" } }))?;
    drop(reader);
    server.await_subscription("t", "s", &json!({ "type": null }))?;
    let expected = json!({ "msgOutCounter": 5, "bytesOutCounter": stats["bytesInCounter"] });
    has_fields(&server.get("t/stats")?, &expected)
}

#[test]
fn the_age_of_the_backlog_and_the_last_publish_time_survive_an_unload() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "t/subscription/slow", "")?;
    let mut producer = server.producer("t")?;
    let begun = now_ms();
    // Space the publish times unevenly, so that a backlog age estimated by interpolation would fail the test.
    let times = [begun - 15_000, begun - 14_000, begun];
    for publish_time in times {
        producer.send_with(MessageMetadata { publish_time, ..metadata() }, b"old")?;
    }
    server.call("POST", "t/subscription/slow/skip/1", "")?;
    server.call("PUT", "t/subscription/done", "")?;
    server.call("PUT", "t/unload", "")?;
    let stats = server.get("t/stats?getEarliestTimeInBacklog=true")?;
    let age = stats["oldestBacklogMessageAgeSeconds"].as_u64().context("an age")?;
    ensure!((14..=(now_ms() - times[1]) / 1000).contains(&age), "{age}");
    let expected = json!({
        "oldestBacklogMessageSubscriptionName": "slow",
        "earliestMsgPublishTimeInBacklogs": times[1],
        "lastPublishTimeStamp": begun,
    });
    has_fields(&stats, &expected)?;
    has_fields(&stats["subscriptions"]["slow"], &json!({ "earliestMsgPublishTimeInBacklog": times[1] }))?;
    has_fields(&stats["subscriptions"]["done"], &json!({ "earliestMsgPublishTimeInBacklog": -1 }))
}

#[test]
fn rates_count_chunks_and_the_messages_of_batches() -> Result<()> {
    let server = Server::start()?;
    let mut exclusive = server.consumer("t", "exclusive", SubType::Exclusive)?;
    let mut shared = server.consumer("t", "shared", SubType::Shared)?;
    let mut producer = server.producer("t")?;
    let mut ids = vec![producer.send_batch(6)?];
    for chunk_id in [Some(0), Some(1)] {
        let chunk =
            MessageMetadata { uuid: Some("u".into()), num_chunks_from_msg: Some(2), chunk_id, ..metadata() };
        ids.push(producer.send_with(chunk, b"chunk")?);
    }
    let receive_all = |consumer: &mut Wire| (0..3).try_for_each(|_| consumer.message().map(drop));
    receive_all(&mut exclusive)?;
    receive_all(&mut shared)?;
    shared.redeliver_all(1)?;
    receive_all(&mut shared)?;
    shared.ack(1, ids)?;
    let stats = server.get("t/stats")?;
    positive(&stats["publishers"][0], &["chunkedMessageRate"])?;
    for subscription in ["exclusive", "shared"].map(|name| &stats["subscriptions"][name]) {
        positive(subscription, &["chunkedMessageRate"])?;
        let fields = ["chunkedMessageRate", "firstMessagesSentTimestamp", "firstConsumedFlowTimestamp"];
        positive(&subscription["consumers"][0], &fields)?;
    }
    // Eight messages were delivered twice and acknowledged once, so the redelivery and ack rates must each be
    // half the delivery rate.
    let consumer = &stats["subscriptions"]["shared"]["consumers"][0];
    let half = consumer["msgRateOut"].as_f64().context("a rate")? / 2.0;
    for field in ["msgRateRedeliver", "messageAckRate"] {
        ensure!(
            consumer[field].as_f64().is_some_and(|rate| (rate / half - 1.0).abs() < 0.01),
            "{field}: {consumer}"
        );
    }
    ensure!(consumer["lastAckedTime"].as_str().is_some_and(|time| time.starts_with('2')), "{consumer}");
    let expected = json!({
        "messagesConsumedCounter": 0, "numberOfEntriesSinceFirstNotAckedMessage": 4, "waitingReadOp": true,
    });
    has_fields(&server.get("t/internalStats")?["cursors"]["exclusive"], &expected)
}

#[test]
fn a_key_shared_consumer_shows_the_hashes_that_it_drains() -> Result<()> {
    let server = Server::start()?;
    let mut first = server.consumer("t", "s", SubType::KeyShared)?;
    let mut producer = server.producer("t")?;
    let mut ids = Vec::new();
    for key in 0..30 {
        producer
            .send_with(MessageMetadata { partition_key: Some(format!("k{key}")), ..metadata() }, b"keyed")?;
        ids.push(first.message()?.id);
    }
    let _second = subscribe_with(&server, |subscribe| {
        subscribe.sub_type = SubType::KeyShared as i32;
        subscribe.consumer_name = Some("second".into());
    })?;
    let stats = server.subscription("t", "s")?;
    positive(&stats, &["drainingHashesCount"])?;
    let count = &stats["drainingHashesCount"];
    let holder = &stats["consumers"][0];
    has_fields(holder, &json!({ "drainingHashesCount": count, "drainingHashesUnackedMessages": count }))?;
    has_fields(&holder["drainingHashes"][0], &json!({ "unackMsgs": 1, "blockedAttempts": 0 }))?;
    first.ack(1, ids)?;
    let expected = json!({ "drainingHashes": [], "drainingHashesClearedTotal": count });
    has_fields(&server.subscription("t", "s")?["consumers"][0], &expected)
}

#[test]
fn partitioned_stats_count_each_client_once_and_obey_the_options() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "p/partitions", "2")?;
    // Two consumers without names, and a producer whose generated name differs between partitions.
    let mut clients = Vec::new();
    for partition in ["p-partition-0", "p-partition-1"] {
        let consumer = || server.consumer(partition, "s", SubType::Shared);
        let mut consumers = [consumer()?, consumer()?];
        // The ack's receipt shows that the broker has also received the permits, which were sent before the
        // ack.
        consumers.iter_mut().try_for_each(|consumer| consumer.ack(1, Vec::new()))?;
        clients.push((consumers, server.producer(partition)?));
    }
    server.call("PUT", "p-partition-1/subscription/s/properties", r#"{"a":"b"}"#)?;
    let stats = server.get("p/partitioned-stats")?;
    ensure!(stats["publishers"].as_array().map(Vec::len) == Some(1), "{stats}");
    let subscription = &stats["subscriptions"]["s"];
    has_fields(subscription, &json!({ "subscriptionProperties": { "a": "b" } }))?;
    for consumer in 0..2 {
        has_fields(&subscription["consumers"][consumer], &json!({ "availablePermits": 2000 }))?;
    }
    for path in ["p/partitioned-stats", "p-partition-0/stats"] {
        let options = "excludePublishers=true&excludeConsumers=true&subscriptionBacklogSize=false";
        let stats = server.get(&format!("{path}?{options}"))?;
        has_fields(&stats, &json!({ "publishers": [] }))?;
        has_fields(&stats["subscriptions"]["s"], &json!({ "consumers": [], "backlogSize": -1 }))?;
    }
    Ok(())
}

#[test]
fn a_producer_shows_that_its_client_supports_partial_producers() -> Result<()> {
    let server = Server::start()?;
    let mut client = Wire::silent(&server.process.pulsar)?;
    let connect = wire::CommandConnect {
        protocol_version: Some(21),
        feature_flags: Some(wire::FeatureFlags {
            supports_partial_producer: Some(true),
            ..Default::default()
        }),
        ..Default::default()
    };
    let connect = Some(Box::new(connect));
    client.send(&BaseCommand { r#type: Type::Connect as i32, connect, ..Default::default() })?;
    client.expect(|command| command.connected.is_some())?;
    client.producer("t", 1)?;
    has_fields(&server.get("t/stats")?["publishers"][0], &json!({ "supportsPartialProducer": true }))
}
