"""Sends the same messages between the versions of AMQP here and on RabbitMQ, and compares all that arrives."""

import datetime
import uuid
from typing import Any

import pulsar
import pytest

from harness.server import Server
from harness.waiting import TIMEOUT_S

from .clients import Amqp
from .management import Api
from .v1 import Clients, address, message, proton

pytestmark = [pytest.mark.full, pytest.mark.only_geminga]
ID = uuid.UUID("550e8400-e29b-41d4-a716-446655440000")
FIELDS = """body durable priority ttl first_acquirer delivery_count id user_id address subject reply_to correlation_id
    content_type content_encoding expiry_time creation_time group_id group_sequence reply_to_group_id inferred""".split()


def messages_1_0() -> list[Any]:
    types = proton()
    numbers = {kind.__name__: kind(7) for kind in (types.byte, types.ubyte, types.short, types.ushort, types.int32, types.uint)}
    values = numbers | {"ulong": types.ulong(7), "long": -7, "double": 1.5, "float": types.float32(2), "null": None}
    values |= {"time": types.timestamp(5999), "bytes": b"\xff", "symbol": types.symbol("s"), "bool": True, "k" * 300: 1}
    annotations = {"x-list": [1, "a"], "x-map": {"k": [True]}, "x-basic-type": "kind", "x-cc": ["other"], "x-opt-id": 3}
    return [
        message(b"plain"),
        message("text", durable=True, priority=2, ttl=100, id=ID, correlation_id=types.ulong(9)),
        message({"a": [1]}, id=b"binary", correlation_id="c" * 300, reply_to="/queues/a%2Fb"),
        message(b"typed", properties=values, annotations={types.symbol(key): value for key, value in annotations.items()}),
        message(
            b"",
            id="id",
            user_id=b"guest",
            address="to",
            subject="subject",
            reply_to="elsewhere",
            content_type="text/plain",
            content_encoding="gzip",
            expiry_time=4e9,
            creation_time=1.5e9,
            group_id="group",
            group_sequence=3,
            reply_to_group_id="replies",
        ),
    ]


HEADERS = {"int": 1, "long": 1 << 40, "text": "t", "bytes": b"\0", "null": None, "list": [1], "table": {"a": 1}}
HEADERS |= {"time": datetime.datetime(2020, 1, 1), "x-own": {"a": ["b"]}, "CC": ["other"]}
MESSAGES_0_9_1: list[dict[str, Any]] = [
    {},
    {"headers": HEADERS, "delivery_mode": 2, "priority": 3, "expiration": "100000", "timestamp": 1_500_000_000},
    {"message_id": ID.urn, "correlation_id": "c", "reply_to": "a/b", "type": "kind", "user_id": "guest", "app_id": "app"},
    {"content_type": "text/plain", "content_encoding": "gzip", "delivery_mode": 1},
]


def typed(value: Any) -> Any:
    """Two values are then equal only if their types are."""
    if isinstance(value, dict):
        return {str(key): (type(key).__name__, typed(item)) for key, item in value.items()}
    if isinstance(value, list):
        return [typed(item) for item in value]
    return type(value).__name__, bytes(value) if isinstance(value, memoryview) else value


def describe(received: Any) -> Any:
    return {name: typed(getattr(received, name)) for name in [*FIELDS, "annotations", "properties"]}


def observe(server: str) -> dict[str, Any]:
    seen = {}
    with Amqp(server) as amqp, Clients(server) as clients:
        channel, client = amqp.channel(), clients.connect()
        for kind in ("classic", "quorum"):
            queue = channel.queue(f"conversions-{kind}", x_queue_type=kind)
            receiver = client.receiver(address(queue))
            for number, sent in enumerate(messages_1_0()):
                client.send(address(queue), sent, sent)
                delivery = channel.get(queue, auto_ack=True)
                seen[f"{kind}, 1.0 to 0-9-1, {number}"] = (delivery.body, vars(delivery.properties))
                (seen[f"{kind}, 1.0 to 1.0, {number}"],) = map(describe, receiver.drain(1))
            for number, properties in enumerate(MESSAGES_0_9_1):
                channel.publish(queue, b"body", **properties)
                (seen[f"{kind}, 0-9-1 to 1.0, {number}"],) = map(describe, receiver.drain(1))
    return seen


def test_messages_arrive_as_on_rabbitmq(server: Server, rabbit: Api) -> None:
    ours, theirs = observe(server.address), observe(rabbit.address)
    assert [(case, ours[case], theirs[case]) for case in theirs if ours[case] != theirs[case]] == []


def test_a_message_that_is_stored_in_chunks_keeps_its_sections(administrator: Api) -> None:
    body = bytes(range(256)) * (24 << 10)
    with Amqp(administrator.address) as amqp, Clients(administrator.address) as clients:
        queue, client = address(amqp.channel().queue()), clients.connect()
        client.send(queue, message(body, subject="large"))
        (received,) = client.receiver(queue, 1).accept(1)
        assert (received.subject, bytes(received.body) == body) == ("large", True)


def test_pulsar_clients_read_and_write(server: Server) -> None:
    with Amqp(server.address) as amqp, Clients(server.address) as clients:
        queue, client, other = amqp.channel().queue(), clients.connect(), pulsar.Client(server.url)
        consumer = other.subscribe(queue, "other")
        client.send(address(queue), message(b"data", id="a", properties={"n": 1}), message("value"))
        data, value = (consumer.receive(TIMEOUT_S * 1000) for _ in range(2))
        assert (data.data(), data.properties(), value.data()) == (b"data", {"n": "1", "amqp.message-id": "a"}, b"value")
        other.create_producer(queue).send(b"back", properties={"k": "v"})
        other.close()
        back = client.receiver(address(queue), 3).accept(3)[2]
        assert (bytes(back.body), back.properties) == (b"back", {"k": "v"})
