//! Publishing, subscribing and the permissions for both.

use super::client::{Broker, encoded, login, message};
use futures::{SinkExt as _, StreamExt as _};
use geminga_broker_auth::{Credentials, Permission, Resource};
use geminga_broker_gateway::session::LoginRequest;
use geminga_common::names::NamespaceName;
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::{Connect, Packet, PublishProperties};
use std::num::{NonZeroU16, NonZeroU32};
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message};

fn persistent(client_id: &str) -> Connect {
    Connect { session_expiry_interval_secs: 600, ..login(client_id, "admin") }
}

#[tokio::test]
async fn overlapping_filters_get_one_copy_with_all_properties_and_an_alias() {
    let broker = Broker::start().await;
    let mut publisher = broker.connect("p").await;
    let mut client =
        broker.try_connect(Connect { topic_alias_max: 1, ..login("s", "consumer") }).await.unwrap();
    assert_eq!((client.subscribe("a/b", 0).await, client.subscribe("#", 2).await), (0, 2));
    let properties = PublishProperties {
        topic_alias: NonZeroU16::new(1),
        correlation_data: Some("c".into()),
        content_type: Some("t".repeat(200).into()),
        user_properties: vec![("k".into(), "2".into()), ("k".into(), "1".into())],
        is_utf8_payload: true,
        response_topic: Some("r".into()),
        ..Default::default()
    };
    for topic in ["a/b", ""] {
        assert_eq!(
            publisher
                .publish(Publish { properties: Some(properties.clone()), ..message(topic, 1, "x") })
                .await,
            0
        );
        let received = client.receive().await;
        let subscription_ids = [3, 1].map(|id| id.try_into().unwrap()).into();
        assert_eq!((&*received.topic, received.qos.value()), (topic, 1));
        assert_eq!(received.properties, Some(PublishProperties { subscription_ids, ..properties.clone() }));
    }
}

#[tokio::test]
async fn a_take_over_continues_qos_2_in_both_directions() {
    let broker = Broker::start().await;
    let mut old = broker.try_connect(persistent("s")).await.unwrap();
    old.subscribe("a", 2).await;
    broker.try_connect(persistent("p")).await.unwrap().publish(message("a", 2, "1")).await;
    let first = old.receive().await;
    let mut client = broker.try_connect(persistent("s")).await.unwrap();
    assert_eq!((old.code().await, client.receive().await), (0x8E, Publish { dup: true, ..first }));
    let mut publisher = broker.try_connect(persistent("p")).await.unwrap();
    assert_eq!(publisher.publish(message("a", 2, "1")).await, 0);
    publisher.send(b"\x62\x02\0\x02\x62\x02\0\x02").await;
    assert_eq!((publisher.code().await, publisher.code().await), (0, 0x92));
    publisher.publish(message("a", 2, "2")).await;
    assert_eq!(client.receive().await.payload, "2");
}

#[tokio::test]
async fn retained_messages_come_first_and_obey_the_limits_of_the_client() {
    let broker = Broker::start().await;
    let mut publisher = broker.connect("p").await;
    for topic in ["a", "b", &"c".repeat(100)] {
        publisher.publish(Publish { retain: true, ..message(topic, 1, "old") }).await;
    }
    let connect = Connect { max_packet_size: NonZeroU32::new(50), ..login("s", "admin") }.receive_max(1);
    let mut client = broker.try_connect(connect).await.unwrap();
    client.subscribe("+", 1).await;
    publisher.publish(message("a", 1, "new")).await;
    for is_retained in [true, true, false] {
        let received = client.receive().await;
        assert_eq!((received.retain, received.payload == "old"), (is_retained, is_retained));
        client.send(b"\xC0\0").await;
        assert_eq!(client.next().await, Packet::PingResponse);
        client.send(&[0x40, 2, 0, received.packet_id.unwrap().get() as u8]).await;
    }
}

#[tokio::test]
async fn a_will_precedes_the_messages_of_the_next_connection() {
    let broker = Broker::start().await;
    let mut client = broker.connect("s").await;
    let mut device = broker.dial().await;
    client.subscribe("w", 0).await;
    device.send(b"\x10\x1e\0\x04MQTT\x05\x46\0\0\0\0\x01d\0\0\x01w\0\x03off\0\x05admin").await;
    assert_eq!(device.code().await, 0);
    broker.connect("d").await.publish(message("w", 1, "on")).await;
    assert_eq!([client.receive().await.payload, client.receive().await.payload], ["off", "on"]);
}

#[tokio::test]
async fn a_group_shares_messages_and_takes_back_unacknowledged_ones() {
    let broker = Broker::start().await;
    let mut publisher = broker.connect("p").await;
    let mut a = broker.connect("a").await;
    let mut b = broker.connect("b").await;
    assert_eq!((a.subscribe("$share/g/t", 2).await, b.subscribe("$share/g/t", 1).await), (1, 1));
    publisher.publish(message("t", 1, "1")).await;
    publisher.publish(message("t", 1, "2")).await;
    assert_eq!([a.receive().await.payload, b.receive().await.payload], ["1", "2"]);
    drop(a);
    assert_eq!(b.receive().await.payload, "1");
}

#[tokio::test]
async fn roles_are_limited_to_their_grants_and_sessions() {
    let broker = Broker::start().await;
    let mut producer = broker.try_connect(login("p", "producer")).await.unwrap();
    let mut consumer = broker.try_connect(login("c", "unlisted-consumer")).await.unwrap();
    let elsewhere = Connect { username: Some("other/ns".into()), ..login("x", "admin") };
    for (connect, code) in [
        (login("x", ""), 0x86),
        (login("x", "nobody"), 0x87),
        (login("p", "consumer"), 0x87),
        (elsewhere, 0x87),
    ] {
        assert_eq!(broker.try_connect(connect).await.err(), Some(code));
    }
    assert_eq!((producer.subscribe("a", 0).await, producer.publish(message("a", 1, "")).await), (0x87, 0));
    assert_eq!((consumer.subscribe("a", 0).await, consumer.publish(message("a", 2, "")).await), (0, 0x87));
    assert_eq!(consumer.subscribe("$share/s/a", 0).await, 0x87);
    let request = LoginRequest {
        credentials: Credentials::Token("admin".into()),
        original_principal: None,
        client: "test".into(),
    };
    let admin = request
        .authenticate(&broker.core)
        .await
        .unwrap()
        .session
        .admin(Permission::Public, &Resource::Cluster)
        .unwrap();
    let namespace = NamespaceName::parse("own/ns").unwrap();
    let revoke = admin.namespaces().update_policies(&namespace, |policies| {
        let grants = &mut policies.auth_policies.namespace_auth;
        grants.insert("unlisted-consumer".into(), grants["producer"].clone());
        Ok(())
    });
    revoke.await.unwrap();
    assert_eq!(consumer.code().await, 0x87);
}

#[tokio::test]
async fn websocket_frames_need_not_align_with_packets() {
    let broker = Broker::start().await;
    let request = ClientRequestBuilder::new("ws://localhost/mqtt".parse().unwrap()).with_sub_protocol("mqtt");
    let (mut socket, _) = tokio_tungstenite::client_async(request, broker.dial().await.socket).await.unwrap();
    for part in [&encoded(login("c", "admin"))[..], b"\xC0\0"].concat().chunks(5) {
        socket.send(Message::binary(part.to_vec())).await.unwrap();
    }
    for first in [0x20, 0xD0] {
        assert_eq!(socket.next().await.unwrap().unwrap().into_data()[0], first);
    }
    socket.send(Message::Ping("x".into())).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::Pong("x".into()));
    socket.send(Message::text("x")).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(vec![0xE0, 1, 0x81]));
}

#[tokio::test]
async fn a_message_is_delivered_even_if_a_restore_has_lost_those_that_it_follows() {
    let broker = Broker::start().await;
    let mut client = broker.connect("s").await;
    assert_eq!(client.subscribe("#", 0).await, 0);
    let after = crate::message::Ends::new([0, 50].into_iter());
    let orphan =
        crate::message::Message { topic: "a".into(), payload: "1".into(), after, ..Default::default() };
    broker.append_entry("mqtt-partition-0", crate::format::encode(&orphan)).await;
    assert_eq!(client.publish(message("a", 1, "2")).await, 0);
    assert_eq!([client.receive().await.payload, client.receive().await.payload], ["1", "2"]);
}
