"""Invalid packets get MQTT's own errors, and do not affect other clients."""

import random

import pytest

from harness.names import unique

from . import wire
from .clients import ALIAS_INVALID, FILTER_INVALID, MALFORMED, NAME_INVALID, PROTOCOL_ERROR, TOO_LARGE, Mqtt
from .wire import packet, string, u16

# Where the specification allows either, Mosquitto often closes the connection without a reason code.
pytestmark = pytest.mark.usefixtures("binary")
INVALID = {MALFORMED, PROTOCOL_ERROR}
LARGEST_LENGTH = b"\xff\xff\xff\x7f"
CONNECT_HEAD = string("MQTT") + b"\x05\x02\0\0"
# Each packet, and the reason codes that may answer it.
PACKETS = {
    "reserved type": (b"\0\0", INVALID),
    "length of five bytes": (b"\x30\xff\xff\xff\xff\x01", INVALID),
    "too large": (b"\x30" + LARGEST_LENGTH, {TOO_LARGE}),
    "second connect": (packet(wire.CONNECT, CONNECT_HEAD + b"\0" + string("again")), INVALID),
    "packet of a server": (packet(wire.PINGRESP), INVALID),
    "qos 3": (packet(wire.PUBLISH, string("a") + u16(1) + b"\0", 6), INVALID),
    "packet id 0": (packet(wire.PUBLISH, string("a") + u16(0) + b"\0", 2), INVALID),
    "truncated name": (packet(wire.PUBLISH, u16(500) + b"a"), INVALID),
    "subscribe without filters": (packet(wire.SUBSCRIBE, u16(1) + b"\0"), INVALID),
    "reserved flags": (packet(wire.PINGREQ, flags=1), INVALID),
    **{
        f"name {name!a}": (packet(wire.PUBLISH, string(name) + b"\0"), {NAME_INVALID, *INVALID})
        for name in ("", "a/+", "#", "a\0", "\udcff")
    },
}


@pytest.mark.parametrize("case", PACKETS)
def test_an_invalid_packet_closes_the_connection(mqtt: Mqtt, version: int, case: str) -> None:
    connection, (data, codes) = mqtt.raw(version=version), PACKETS[case]
    connection.sendall(data)
    answers = [(answer.kind, answer.body[0]) for answer in connection.until_closed()]
    assert answers in ([[(wire.DISCONNECT, code)] for code in codes] if version == 5 else [[]])


@pytest.mark.parametrize(("name", "alias"), [("a", 0), ("a", 65_535), ("", 1)])
def test_an_invalid_alias(mqtt: Mqtt, name: str, alias: int) -> None:
    connection = mqtt.raw()
    connection.publish(name, b"x", 0, properties=b"\x23" + u16(alias))
    assert connection.expect(wire.DISCONNECT)[0] in {ALIAS_INVALID, *INVALID}


@pytest.mark.parametrize("topic_filter", ["", "a/#/b", "a+", "a#", "$share/group", "$share//a", "$share/+/a"])
def test_an_invalid_filter(mqtt: Mqtt, topic_filter: str) -> None:
    connection = mqtt.raw()
    connection.send_subscribe(topic_filter, 1)
    kind, _, body = connection.receive()
    assert body[-1 if kind == wire.SUBACK else 0] in {FILTER_INVALID, *INVALID}


@pytest.mark.parametrize(
    ("body", "codes"),
    [
        (string("MQTT") + b"\x09\x02\0\0" + string("a"), {0x01, 0x84}),
        (string("MQTT") + b"\x04\0\0\0" + string(""), {0x02}),
        (CONNECT_HEAD + b"\x07\x15" + string("none") + string("a"), {0x8C}),
    ],
    ids=["unknown version", "persistent without an id", "unknown authentication method"],
)
def test_a_refused_connect(mqtt: Mqtt, body: bytes, codes: set[int]) -> None:
    connection = mqtt.socket()
    connection.sendall(packet(wire.CONNECT, body))
    assert connection.expect(wire.CONNACK)[1] in codes and connection.until_closed() == []


@pytest.mark.parametrize("data", [packet(wire.PINGREQ), b"\x10" + LARGEST_LENGTH], ids=["no connect", "too large"])
def test_an_invalid_first_packet(mqtt: Mqtt, data: bytes) -> None:
    connection = mqtt.socket()
    connection.sendall(data)
    assert all(kind == wire.CONNACK and body[1] for kind, _, body in connection.until_closed())


def test_http_without_an_upgrade(mqtt: Mqtt) -> None:
    connection = mqtt.socket()
    connection.sendall(b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert connection.read(10) == b"HTTP/1.1 4"


def test_packets_may_be_split_and_may_precede_the_connack(mqtt: Mqtt, topic: str, version: int) -> None:
    subscriber = mqtt.client().subscribe(topic)
    for size in (1, 1, 1000, 1000):
        connection = mqtt.socket(version)
        publish = packet(wire.PUBLISH, string(topic) + connection.properties() + b"x")
        data = connection.connect_packet(topic) + publish + packet(wire.DISCONNECT)
        for start in range(0, len(data), size):
            connection.sendall(data[start : start + size])
        assert subscriber.receive(1) == [b"x"]


def test_corrupted_traffic(mqtt: Mqtt, topic: str) -> None:
    bystander, generator = mqtt.client().subscribe(topic), random.Random(1)
    valid = packet(wire.SUBSCRIBE, u16(1) + b"\x02\x0b\x01" + string("noise/+") + b"\x02")
    valid += packet(wire.PUBLISH, string("noise/a") + u16(2) + b"\x03\x23\0\x01x", 4) + packet(wire.PUBREL, u16(2))
    for _ in range(100):
        with mqtt.socket() as connection:
            connection.send_corrupted(connection.connect_packet(unique("noise")) + valid, generator)
    assert bystander.drain(topic) == []
