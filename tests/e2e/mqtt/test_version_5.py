"""Properties, subscription options, expiry, aliases and flow control."""

import time

import pytest

from harness.names import payloads
from harness.waiting import wait_until

from . import wire
from .clients import Mqtt

RECEIVE_MAXIMUM, TOPIC_ALIAS = b"\x21", b"\x23"
NO_SUBSCRIPTION_EXISTED = 0x11


def test_properties_arrive_unchanged(mqtt: Mqtt, topic: str) -> None:
    properties = {
        "UserProperty": [("b", "1"), ("a", "ü"), ("b", "")],
        "ContentType": "text/plain",
        "PayloadFormatIndicator": 1,
        "ResponseTopic": "replies/1",
        "CorrelationData": b"\xff\0",
    }
    live, old = mqtt.client().subscribe(topic, SubscriptionIdentifier=5), mqtt.client(version=4).subscribe(topic)
    live.publish(topic, b"x", retain=True, **properties)
    for subscriber in (live, mqtt.client().subscribe(topic, SubscriptionIdentifier=5)):
        received = subscriber.message().properties
        assert ({name: getattr(received, name) for name in properties}, received.SubscriptionIdentifier) == (properties, [5])
    assert old.receive(1) == [b"x"]


def test_an_assigned_client_id_names_the_session(mqtt: Mqtt) -> None:
    first, second = (mqtt.client("", SessionExpiryInterval=600).connack.AssignedClientIdentifier for _ in range(2))
    assert first != second and mqtt.client(second, persistent=True).session_present


def test_no_local(mqtt: Mqtt, topic: str) -> None:
    client = mqtt.client().subscribe(topic, options={"noLocal": True})
    client.publish(topic, b"own")
    mqtt.client().publish(topic, b"other")
    assert client.receive(1) == [b"other"]
    assert client.unsubscribe(topic) + client.unsubscribe(topic) == [0, NO_SUBSCRIPTION_EXISTED]


def test_retain_as_published(mqtt: Mqtt, topic: str) -> None:
    client = mqtt.client().subscribe(topic, options={"retainAsPublished": True})
    for retain in (True, False):
        client.publish(topic, b"x", retain=retain)
        assert client.message().retain == retain


@pytest.mark.parametrize(("handling", "copies"), [(0, [1, 1]), (1, [1, 0]), (2, [0, 0])])
def test_retain_handling(mqtt: Mqtt, topic: str, handling: int, copies: list[int]) -> None:
    client = mqtt.client()
    client.publish(topic, b"x", retain=True)
    for count in copies:
        client.subscribe(topic, options={"retainHandling": handling})
        assert (client.receive(count), client.drain(topic)) == ([b"x"] * count, [])


def test_queued_and_retained_messages_expire(mqtt: Mqtt, topic: str) -> None:
    publisher, offline = mqtt.client(), mqtt.raw(topic, persistent=True)
    offline.subscribe(topic, 1)
    offline.sendall(wire.packet(wire.DISCONNECT))
    offline.until_closed()
    publisher.publish(topic, b"short", retain=True, MessageExpiryInterval=1)
    publisher.publish(topic, b"long", MessageExpiryInterval=600)
    # Expiry is counted in whole seconds.
    expired = time.monotonic() + 2.1
    wait_until(lambda: time.monotonic() > expired, "the first message has expired")
    message = mqtt.client(topic, persistent=True).message()
    assert message.payload == b"long" and 400 < message.properties.MessageExpiryInterval < 600
    assert mqtt.client().subscribe(topic).drain(topic) == []


def test_topic_aliases(mqtt: Mqtt, topic: str, is_reference: bool) -> None:
    subscriber, publisher = mqtt.client(TopicAliasMaximum=1).subscribe(f"{topic}/+"), mqtt.raw()
    assert subscriber.connack.TopicAliasMaximum >= 2
    aliased, names, omitted = "", [], 0
    for name in (f"{topic}/a", "", "", f"{topic}/b", ""):
        publisher.publish(name, b"x", 0, properties=TOPIC_ALIAS + wire.u16(2))
        message = subscriber.message()
        if hasattr(message.properties, "TopicAlias"):
            assert message.properties.TopicAlias == 1
            aliased, omitted = message.topic or aliased, omitted + (not message.topic)
        names.append(message.topic or aliased)
    assert names == [f"{topic}/{level}" for level in "aaabb"]
    assert omitted or is_reference


def test_receive_maximum(mqtt: Mqtt, topic: str) -> None:
    subscriber = mqtt.raw(properties=RECEIVE_MAXIMUM + wire.u16(1))
    subscriber.subscribe(topic, 1)
    mqtt.client().publish(topic, *payloads(5))
    for payload in payloads(5):
        delivery = subscriber.delivery()
        assert delivery.payload == payload
        subscriber.ping()
        subscriber.acknowledge(wire.PUBACK, delivery.packet_id)


def test_a_client_that_does_not_read_delays_no_other_and_loses_nothing(mqtt: Mqtt, topic: str) -> None:
    stalled, sent = mqtt.raw(), [payload.ljust(100_000) for payload in payloads(80)]
    stalled.subscribe(topic, 1)
    other = mqtt.client().subscribe(topic)
    other.publish(topic, *sent)
    assert other.receive(len(sent)) == sent
    for payload in sent:
        delivery = stalled.delivery()
        assert delivery.payload == payload
        stalled.acknowledge(wire.PUBACK, delivery.packet_id)


@pytest.mark.usefixtures("binary")
def test_messages_above_the_maximum_packet_size_are_dropped(mqtt: Mqtt, topic: str) -> None:
    subscriber = mqtt.client(MaximumPacketSize=200, ReceiveMaximum=2).subscribe(topic)
    mqtt.client().publish(topic, bytes(200), bytes(200), bytes(200), b"small")
    assert subscriber.receive(1) == [b"small"]
