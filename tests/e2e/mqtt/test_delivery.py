"""QoS levels, filters, retained messages, shared subscriptions and WebSocket."""

import random

import pytest

from harness.names import payloads
from harness.waiting import wait_until

from .clients import Mqtt

NAMES = ["", "/", "/a", "/A", "/a/b", "/a/b/c", "//b", "/ü ö/b"]
FILTERS = {
    "/#": NAMES,
    "/+": ["/", "/a", "/A"],
    "/+/b": ["/a/b", "//b", "/ü ö/b"],
    "/a/#": ["/a", "/a/b", "/a/b/c"],
    "/a": ["/a"],
}


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_messages_arrive_in_order_with_the_lower_qos(mqtt: Mqtt, topic: str, version: int, qos: int) -> None:
    subscribers = [mqtt.client(version=version).subscribe(topic, granted) for granted in range(3)]
    mqtt.client(version=version).publish(topic, *payloads(100), qos=qos)
    for granted, subscriber in enumerate(subscribers):
        messages = [subscriber.message() for _ in range(100)]
        assert [message.payload for message in messages] == payloads(100)
        assert {(message.topic, message.qos, message.retain) for message in messages} == {(topic, min(qos, granted), False)}


def test_wildcards_match_live_and_retained_messages(mqtt: Mqtt, topic: str) -> None:
    publisher = mqtt.client()
    live = {suffix: mqtt.client().subscribe(topic + suffix) for suffix in FILTERS}
    for name in NAMES:
        publisher.publish(topic + name, b"x", retain=True)
    for suffix, matching in FILTERS.items():
        for subscriber, retained in ((live[suffix], False), (mqtt.client().subscribe(topic + suffix), True)):
            messages = [subscriber.message() for _ in matching] + subscriber.drain(*(topic + name for name in NAMES))
            assert sorted((each.topic, each.retain) for each in messages) == sorted((topic + name, retained) for name in matching)
            subscriber.close()


def test_a_leading_wildcard_skips_dollar_names(mqtt: Mqtt, topic: str) -> None:
    wildcard, explicit = mqtt.client().subscribe(f"+/{topic}"), mqtt.client().subscribe("$app/#")
    explicit.publish(f"$app/{topic}", b"x")
    assert explicit.receive(1) == [b"x"]
    assert wildcard.drain(f"$app/{topic}") == []


def test_a_subscription_has_a_start_and_an_end(mqtt: Mqtt, topic: str, version: int) -> None:
    publisher, subscriber = mqtt.client(), mqtt.client(version=version)
    for payload in payloads(10):
        publisher.publish(topic, b"outside")
        subscriber.subscribe(topic)
        publisher.publish(topic, payload)
        assert subscriber.receive(1) == [payload]
        subscriber.unsubscribe(topic)


@pytest.mark.usefixtures("binary")
def test_overlapping_filters_give_one_copy_with_the_highest_qos(mqtt: Mqtt, topic: str) -> None:
    client = mqtt.client().subscribe(f"{topic}/#", 0, SubscriptionIdentifier=7).subscribe(topic, 2, SubscriptionIdentifier=300)
    client.publish(topic, b"x", qos=2)
    message = client.message()
    assert (message.qos, sorted(message.properties.SubscriptionIdentifier), client.drain(topic)) == (2, [7, 300], [])


def test_a_retained_message_is_replaced_and_deleted(mqtt: Mqtt, topic: str, version: int) -> None:
    publisher = mqtt.client(version=version)
    publisher.publish(topic, b"old", b"new", retain=True)
    publisher.publish(topic, b"not retained")
    subscriber = mqtt.client(version=version).subscribe(topic, 2)
    message = subscriber.message()
    assert (message.payload, message.retain, message.qos) == (b"new", True, 1)
    publisher.publish(topic, b"", retain=True)
    assert subscriber.receive(1) == [b""]
    assert mqtt.client(version=version).subscribe(topic).drain(topic) == []


def test_many_retained_messages_pass_a_small_window(mqtt: Mqtt, topic: str) -> None:
    publisher, names = mqtt.client(), {f"{topic}/{number}" for number in range(1200)}
    for name in names:
        publisher.paho.publish(name, bytes(1000), qos=1, retain=True)
    wait_until(lambda: publisher.events["publish"].qsize() == len(names), "all are acknowledged")
    subscriber = mqtt.client(ReceiveMaximum=10).subscribe(f"{topic}/+")
    assert {subscriber.message().topic for _ in names} == names


def test_each_shared_group_gets_each_message_once(mqtt: Mqtt, topic: str, version: int) -> None:
    publisher = mqtt.client()
    publisher.publish(topic, b"a shared subscription gets no retained message", retain=True)
    members = [mqtt.client(version=version).subscribe(f"$share/workers/{topic}/#") for _ in range(4)]
    auditor, inboxes = mqtt.client().subscribe(f"$share/audit/{topic}/#"), [member.events["message"] for member in members]
    publisher.publish(topic, *payloads(200))
    assert auditor.receive(200) == payloads(200)
    wait_until(lambda: sum(inbox.qsize() for inbox in inboxes) >= 200, "the group has all messages")
    shares = [member.receive(inbox.qsize()) for member, inbox in zip(members, inboxes, strict=True)]
    assert all(shares) and sorted((payload for share in shares for payload in share), key=int) == payloads(200)
    for member in members[1:]:
        member.unsubscribe(f"$share/workers/{topic}/#")
    publisher.publish(topic, *payloads(20))
    assert sorted(members[0].receive(20), key=int) == payloads(20)


@pytest.mark.usefixtures("binary")
def test_a_shared_group_gets_what_a_lost_member_did_not_acknowledge(mqtt: Mqtt, topic: str) -> None:
    lost = mqtt.raw()
    lost.subscribe(f"$share/workers/{topic}", 1)
    mqtt.client().publish(topic, b"task")
    assert lost.delivery().payload == b"task"
    other = mqtt.client().subscribe(f"$share/workers/{topic}")
    lost.close()
    assert other.receive(1) == [b"task"]


@pytest.mark.usefixtures("binary")
@pytest.mark.parametrize("websocket", [False, True], ids=["tcp", "websocket"])
def test_payload_sizes(mqtt: Mqtt, topic: str, version: int, websocket: bool) -> None:
    sent = [random.Random(size).randbytes(size) for size in (0, 1, 127, 16_384, 150_000)]
    subscribers = [mqtt.client(version=version, websocket=websocket).subscribe(topic) for _ in range(2)]
    subscribers[0].publish(topic, *sent)
    assert [subscriber.receive(len(sent)) for subscriber in subscribers] == [sent, sent]
