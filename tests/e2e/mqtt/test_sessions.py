"""Persistent sessions, take-over, redelivery, wills and keep-alive. Each reconnection goes to the other broker."""

import time

import pytest

from harness.names import payloads, unique

from . import wire
from .clients import TAKEN_OVER, Client, Mqtt, will


@pytest.mark.parametrize(("prefix", "qos"), [("", 1), ("", 2), ("$share/group/", 1)])
def test_an_offline_session_queues_messages(mqtt: Mqtt, topic: str, version: int, qos: int, prefix: str) -> None:
    publisher, first = mqtt.client(), mqtt.client(version=version, persistent=True).subscribe(prefix + topic, qos)
    first.close()
    publisher.publish(topic, *payloads(100), qos=qos)
    second = mqtt.client(first.name, version, persistent=True)
    assert (first.session_present, second.session_present, second.receive(100)) == (False, True, payloads(100))


def test_a_clean_start_discards_the_session(mqtt: Mqtt, topic: str, version: int) -> None:
    first = mqtt.client(version=version, persistent=True).subscribe(topic)
    first.close()
    mqtt.client().publish(topic, b"queued")
    for persistent in (False, True):
        client = mqtt.client(first.name, version, persistent=persistent)
        assert (client.session_present, client.drain(topic)) == (False, [])
        client.close()


def test_take_over_repeats_unacknowledged_messages(mqtt: Mqtt, topic: str, version: int, is_reference: bool) -> None:
    name, publisher = unique("device"), mqtt.client()
    first = mqtt.raw(name, version, persistent=True)
    first.subscribe(topic, 1)
    publisher.publish(topic, *payloads(3))
    deliveries = [first.delivery() for _ in range(3)]
    first.acknowledge(wire.PUBACK, deliveries[0].packet_id)
    first.ping()
    second = mqtt.raw(name, version, persistent=True)
    assert [second.delivery(), second.delivery()] == [delivery._replace(dup=True) for delivery in deliveries[1:]]
    last = [(packet.kind, packet.body[0]) for packet in first.until_closed()]
    assert is_reference or last == ([(wire.DISCONNECT, TAKEN_OVER)] if version == 5 else [])


def test_a_repeated_qos_2_message_is_delivered_once(mqtt: Mqtt, topic: str, version: int) -> None:
    name, subscriber = unique("device"), mqtt.client().subscribe(topic)
    for payload in payloads(2):
        for flags in (0, wire.DUP):
            publisher = mqtt.raw(name, version, persistent=True)
            publisher.publish(topic, payload, 2, packet_id=9, flags=flags)
            assert publisher.expect(wire.PUBREC)[:2] == wire.u16(9)
        publisher.acknowledge(wire.PUBREL, 9)
        publisher.expect(wire.PUBCOMP)
    assert [message.payload for message in subscriber.drain(topic)] == payloads(2)


def test_a_qos_2_delivery_resumes_with_pubrel(mqtt: Mqtt, topic: str, version: int) -> None:
    name, publisher = unique("device"), mqtt.client()
    first = mqtt.raw(name, version, persistent=True)
    first.subscribe(topic, 2)
    publisher.publish(topic, b"x", qos=2)
    packet_id = first.delivery().packet_id
    first.acknowledge(wire.PUBREC, packet_id)
    first.expect(wire.PUBREL)
    assert mqtt.raw(name, version, persistent=True).expect(wire.PUBREL)[:2] == wire.u16(packet_id)


def test_only_a_lost_connection_sends_its_will(mqtt: Mqtt, topic: str, version: int) -> None:
    watcher = mqtt.client().subscribe(f"{topic}/+")
    mqtt.client(version=version, will=will(f"{topic}/closed")).close()
    mqtt.client(version=version, will=will(f"{topic}/lost", retain=True)).crash()
    assert watcher.message().topic == f"{topic}/lost"
    assert watcher.drain(f"{topic}/closed", f"{topic}/lost") == []
    assert mqtt.client().subscribe(f"{topic}/lost").message().retain


def test_a_disconnect_can_ask_for_the_will(mqtt: Mqtt, topic: str) -> None:
    watcher, client = mqtt.client().subscribe(topic), mqtt.client(will=will(topic, ContentType="text/plain"))
    client.paho.socket().sendall(wire.packet(wire.DISCONNECT, b"\x04"))
    assert watcher.message().properties.ContentType == "text/plain"


def test_will_delay_and_session_expiry(mqtt: Mqtt, topic: str) -> None:
    watcher = mqtt.client().subscribe(f"{topic}/+")
    returning = mqtt.client(persistent=True, will=will(f"{topic}/returning", WillDelayInterval=600))
    delayed = mqtt.client(persistent=True, will=will(f"{topic}/delayed", WillDelayInterval=1))
    expiring = mqtt.client(SessionExpiryInterval=1, will=will(f"{topic}/expiring", WillDelayInterval=600))
    began = time.monotonic()
    for client in (returning, delayed, expiring):
        client.crash()
    mqtt.client(returning.name, persistent=True).close(SessionExpiryInterval=0)
    wills = [watcher.message(), watcher.message(), *watcher.drain(f"{topic}/returning")]
    assert sorted(message.topic for message in wills) == [f"{topic}/delayed", f"{topic}/expiring"]
    assert wills[0].timestamp - began > 0.9
    assert [mqtt.client(client.name, persistent=True).session_present for client in (delayed, expiring)] == [True, False]


def test_a_disconnect_can_end_the_session(mqtt: Mqtt) -> None:
    name = unique("device")
    connection = mqtt.raw(name, persistent=True)
    connection.sendall(wire.packet(wire.DISCONNECT, b"\0" + connection.properties(b"\x11\0\0\0\0")))
    connection.until_closed()
    assert not mqtt.client(name, persistent=True).session_present


def test_a_silent_client_is_disconnected(mqtt: Mqtt) -> None:
    began = time.monotonic()
    for connection in [mqtt.raw(version=version, keep_alive=1) for version in (4, 5)]:
        connection.until_closed()
        assert time.monotonic() - began > 1


def test_a_client_without_an_id_reconnects(mqtt: Mqtt, topic: str) -> None:
    client = Client("", 5, persistent=False, websocket=False)
    mqtt.callback(client.close)
    # By default, Paho sets Clean Start only until it was first accepted.
    client.connect(next(mqtt.addresses))
    client.close()
    client.paho.reconnect()
    client.paho.loop_start()
    flags, reason, connack = client.next("connect")
    assert (reason.value, flags.session_present) == (0, False)
    assert connack.AssignedClientIdentifier != client.connack.AssignedClientIdentifier and client.drain(topic) == []


@pytest.mark.parametrize("level", [3, 4])
def test_a_bridge_gets_the_retain_flag_and_not_its_own_messages(mqtt: Mqtt, topic: str, level: int) -> None:
    bridge = Client(unique("bridge"), level, persistent=True, websocket=False)
    mqtt.callback(bridge.close)
    bridge.paho.enable_bridge_mode()
    bridge.connect(next(mqtt.addresses))
    bridge.subscribe(topic).publish(topic, b"own")
    mqtt.client().publish(topic, b"other", retain=True)
    message = bridge.message()
    assert (message.payload, message.retain) == (b"other", True)
