"""Invalid methods, arguments and frames get AMQP's own errors, and do not affect other clients."""

import random
import struct
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from pika import frame, spec
from pika.exceptions import AMQPConnectionError

from . import wire
from .clients import (
    ACCESS_REFUSED,
    CHANNEL_ERROR,
    COMMAND_INVALID,
    FRAME_ERROR,
    NOT_ALLOWED,
    NOT_FOUND,
    NOT_IMPLEMENTED,
    PRECONDITION_FAILED,
    SYNTAX_ERROR,
    UNEXPECTED_FRAME,
    Amqp,
    Channel,
)
from .wire import content_header, method, raw_frame

CALLS: dict[str, tuple[int, Callable[[Channel], object]]] = {
    "missing queue": (NOT_FOUND, lambda channel: channel.consume("missing")),
    "missing exchange": (NOT_FOUND, lambda channel: channel.bound("missing")),
    "reserved queue": (ACCESS_REFUSED, lambda channel: channel.queue("amq.mine")),
    "reserved exchange": (ACCESS_REFUSED, lambda channel: channel.exchange_declare("amq.mine")),
    "deleting a built-in exchange": (ACCESS_REFUSED, lambda channel: channel.exchange_delete("amq.topic")),
    "binding the default exchange": (ACCESS_REFUSED, lambda channel: channel.bound("")),
    "internal": (ACCESS_REFUSED, lambda channel: channel.publish("", b"", exchange=channel.exchange("direct", internal=True))),
    "other durability": (PRECONDITION_FAILED, lambda channel: channel.queue(channel.queue(), durable=False)),
    "other arguments": (PRECONDITION_FAILED, lambda channel: channel.queue(channel.queue(), x_max_length=1)),
    "other type": (PRECONDITION_FAILED, lambda channel: channel.exchange_declare(channel.exchange("topic"), durable=True)),
    "expiration": (PRECONDITION_FAILED, lambda channel: channel.publish("", b"", expiration="soon")),
    "x-match": (PRECONDITION_FAILED, lambda channel: channel.bound("amq.headers", "", {"x-match": "some"})),
    "transaction with confirms": (PRECONDITION_FAILED, lambda channel: channel.tx_select()),
    "commit without a transaction": (PRECONDITION_FAILED, lambda channel: channel.tx_commit()),
    "prefetch size": (NOT_IMPLEMENTED, lambda channel: channel.basic_qos(prefetch_size=1)),
}
ARGUMENTS = [
    {"x_message_ttl": -1},
    {"x_expires": 0},
    {"x_max_length": "many"},
    {"x_max_priority": 256},
    {"x_overflow": "spill"},
    {"x_dead_letter_routing_key": "without an exchange"},
    {"x_max_age": "1D"},
]
PUBLISH = method(spec.Basic.Publish(routing_key="missing"))
HUGE_FRAME = struct.pack(">BHI", wire.METHOD, 0, 2**31)
# The bytes, and the codes that may answer them.
FRAMES = {
    "wrong end": (method(spec.Basic.Qos())[:-1] + b"\0", {FRAME_ERROR}),
    "unknown type": (raw_frame(9, b""), {FRAME_ERROR}),
    "above frame-max": (HUGE_FRAME, {FRAME_ERROR}),
    "truncated method": (raw_frame(wire.METHOD, b"\0\x32\0\x0a\0"), {FRAME_ERROR, SYNTAX_ERROR}),
    "channel not open": (method(spec.Basic.Qos(), 2), {CHANNEL_ERROR}),
    "channel opened twice": (method(spec.Channel.Open()), {CHANNEL_ERROR, COMMAND_INVALID}),
    "above channel-max": (method(spec.Channel.Open(), 11), {CHANNEL_ERROR, NOT_ALLOWED}),
    "body without a method": (raw_frame(wire.BODY, b"x"), {UNEXPECTED_FRAME}),
    "method inside content": (PUBLISH + PUBLISH, {UNEXPECTED_FRAME}),
}


@pytest.fixture
def connection(addresses: list[str]) -> Iterator[wire.Connection]:
    with wire.Connection(addresses[0]) as opened:
        yield opened


@pytest.mark.parametrize("case", CALLS)
def test_an_invalid_call(channel: Channel, case: str) -> None:
    code, call = CALLS[case]
    with channel.refused(code):
        call(channel)


@pytest.mark.parametrize("arguments", ARGUMENTS, ids=min)
def test_an_invalid_queue_argument(channel: Channel, arguments: dict[str, Any]) -> None:
    with channel.refused(PRECONDITION_FAILED):
        channel.queue("invalid", **arguments)
    assert not channel.exists("invalid")


def test_an_unknown_virtual_host(amqp: Amqp) -> None:
    for name in ("public/missing", "not a namespace"):
        with pytest.raises(AMQPConnectionError, match=str(NOT_ALLOWED)):
            amqp.channel(virtual_host=name)


def test_another_protocol_gets_the_supported_header(connection: wire.Connection) -> None:
    connection.sendall(b"AMQP\0\0\x09\x07")
    assert connection.read(4) == b"AMQP"


@pytest.mark.usefixtures("binary")
@pytest.mark.parametrize("case", FRAMES)
def test_an_invalid_frame(connection: wire.Connection, case: str) -> None:
    data, codes = FRAMES[case]
    connection.login()
    connection.sendall(data)
    assert connection.expect(spec.Connection.Close).reply_code in codes


@pytest.mark.usefixtures("binary")
def test_a_message_is_refused_by_its_declared_size(connection: wire.Connection) -> None:
    connection.login()
    connection.sendall(PUBLISH + content_header(2**60))
    assert connection.expect(spec.Channel.Close).reply_code == PRECONDITION_FAILED


def deeply_nested_login() -> bytes:
    value = b""
    for _ in range(750):
        value = b"A" + struct.pack(">I", len(value)) + value
    properties = struct.pack(">I", len(value) + 2) + b"\x01a" + value
    return raw_frame(wire.METHOD, b"\0\x0a\0\x0b" + properties + b"\x05PLAIN\0\0\0\x04\0a\0b\x05en_US", 0)


@pytest.mark.parametrize("data", [HUGE_FRAME, PUBLISH, deeply_nested_login()], ids=["huge", "publish", "nested"])
def test_an_invalid_login(connection: wire.Connection, channel: Channel, data: bytes) -> None:
    connection.start()
    connection.sendall(data)
    with pytest.raises(ConnectionError):
        connection.expect()
    channel.sync()


def test_a_silent_client_gets_heartbeats_and_is_disconnected(connection: wire.Connection) -> None:
    connection.login(heartbeat=1)
    assert frame.Heartbeat in map(type, connection.until_closed())


def test_a_body_is_split_at_frame_max(connection: wire.Connection, channel: Channel) -> None:
    queue, body = channel.queue(), b""
    channel.publish(queue, bytes(20_000))
    connection.login()
    connection.call(spec.Basic.Get(queue=queue))
    assert connection.expect(frame.Header).body_size == 20_000
    while len(body) < 20_000:
        body += connection.expect(frame.Body).fragment


@pytest.mark.usefixtures("binary")
def test_corrupted_traffic(addresses: list[str], channel: Channel) -> None:
    valid = method(spec.Queue.Declare(queue="noise", arguments={"x-max-length": 5})) + wire.message("", "noise", b"x")
    valid += method(spec.Basic.Get(queue="noise")) + method(spec.Basic.Nack(1))
    generator = random.Random(1)
    for address in addresses * 50:
        with wire.Connection(address) as connection:
            connection.login()
            connection.send_corrupted(valid, generator)
    channel.publish(channel.queue(), b"x", mandatory=True)
