"""Message content, prefetch, acknowledgements, requeueing and the kinds of consumers."""

import random
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any

import pytest

from harness.names import payloads

from .clients import ACCESS_REFUSED, PRECONDITION_FAILED, Channel, bodies

HEADERS = {"text": "ü", "bytes": b"\xff\0", "long": -(2**40), "flag": True, "void": None, "list": [1, {"a": Decimal("1.5")}]}
PROPERTIES: dict[str, Any] = {
    **{name: name for name in ("content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type", "app_id")},
    **{"delivery_mode": 2, "priority": 3, "expiration": "600000", "timestamp": 1_700_000_000, "user_id": "guest"},
    "headers": HEADERS | {"time": datetime(2020, 1, 2, tzinfo=timezone.utc)},
}


def test_content_arrives_unchanged(channel: Channel, other: Channel, queue: str) -> None:
    sent = [random.Random(size).randbytes(size) for size in (0, 1, 150_000)]
    for publisher, consumer in ((channel, other), (other, channel)):
        publisher.publish(queue, *sent, **PROPERTIES)
        tag = consumer.consume(queue, auto_ack=True)
        deliveries = consumer.receive(len(sent))
        assert bodies(deliveries) == sent
        method, properties, _ = deliveries[0]
        assert (method.exchange, method.routing_key, method.redelivered, method.delivery_tag) == ("", queue, False, 1)
        assert {name: getattr(properties, name) for name in PROPERTIES} == PROPERTIES
        consumer.basic_cancel(tag)


def test_prefetch_per_consumer(channel: Channel, other: Channel, queue: str) -> None:
    channel.publish(queue, *payloads(12))
    for first, consumer in ((0, channel), (5, other)):
        consumer.basic_qos(prefetch_count=3)
        consumer.consume(queue)
        deliveries = consumer.receive(3)
        assert consumer.depth(queue) == 9 - first
        consumer.basic_ack(deliveries[1].tag, multiple=True)
        assert (bodies(deliveries + consumer.receive(2)), consumer.depth(queue)) == (payloads(5, first), 7 - first)


def test_prefetch_per_channel(channel: Channel, other: Channel, durable: bool) -> None:
    queues = [channel.queue(durable=durable) for _ in range(4)]
    other.basic_qos(prefetch_count=1, global_qos=True)
    for queue in queues:
        other.consume(queue)
    for queue in queues[1:]:
        channel.publish(queue, *payloads(2))
    for _ in range(6):
        (delivery,) = other.receive(1)
        other.sync()
        assert other.inbox == []
        other.basic_ack(delivery.tag)


def test_consumers_take_turns(channel: Channel, other: Channel, queue: str) -> None:
    for consumer in (channel, other):
        consumer.consume(queue)
    assert channel.queue_declare(queue, passive=True).method.consumer_count == 2
    channel.publish(queue, *payloads(10))
    assert sorted(bodies(channel.receive(5) + other.receive(5))) == payloads(10)


def test_a_requeued_message_keeps_its_place(channel: Channel, other: Channel, queue: str) -> None:
    for consumer in (channel, other):
        channel.publish(queue, *payloads(5))
        taken = [consumer.get(queue) for _ in range(4)]
        assert [delivery.method.message_count for delivery in taken] == [4, 3, 2, 1]
        consumer.basic_reject(taken[3].tag, requeue=True)
        consumer.basic_reject(taken[2].tag, requeue=False)
        consumer.basic_nack(taken[1].tag, multiple=True, requeue=True)
        again = [consumer.get(queue, auto_ack=True) for _ in range(4)]
        assert [(each.body, each.method.redelivered) for each in again] == [
            (b"0", True),
            (b"1", True),
            (b"3", True),
            (b"4", False),
        ]


@pytest.mark.parametrize("event", ["recover", "channel", "connection"])
def test_unacknowledged_messages_return(channel: Channel, other: Channel, queue: str, event: str) -> None:
    channel.publish(queue, *payloads(3))
    tag = other.consume(queue)
    deliveries = other.receive(3)
    other.basic_cancel(tag)
    assert other.depth(queue) == 0
    other.basic_ack(deliveries[1].tag)
    {"recover": lambda: other.basic_recover(requeue=True), "channel": other.close, "connection": other.connection.close}[event]()
    channel.await_depth(queue, 2)
    assert channel.drain(queue) == [b"0", b"2"]


def test_a_second_acknowledgement_closes_the_channel(channel: Channel, queue: str) -> None:
    channel.publish(queue, b"x")
    tag = channel.get(queue).tag
    channel.basic_ack(tag)
    with channel.refused(PRECONDITION_FAILED):
        channel.basic_ack(tag)


def test_an_exclusive_consumer(channel: Channel, other: Channel, queue: str) -> None:
    tag = channel.consume(queue, exclusive=True)
    with other.refused(ACCESS_REFUSED):
        other.consume(queue)
    channel.basic_cancel(tag)
    other.consume(queue)
    with channel.refused(ACCESS_REFUSED):
        channel.consume(queue, exclusive=True)


def test_consumer_priority(channel: Channel, other: Channel, queue: str) -> None:
    channel.consume(queue)
    other.basic_qos(prefetch_count=3)
    other.consume(queue, x_priority=5)
    channel.publish(queue, *payloads(5))
    assert bodies(other.receive(3) + channel.receive(2)) == payloads(5)


def test_a_single_active_consumer(channel: Channel, other: Channel, durable: bool) -> None:
    queue = channel.queue(durable=durable, x_single_active_consumer=True)
    for consumer in (channel, other):
        consumer.consume(queue, auto_ack=True)
    for consumer in (channel, other):
        consumer.publish(queue, *payloads(4))
        assert bodies(consumer.receive(4)) == payloads(4)
        consumer.close()


def test_deleting_a_queue_cancels_its_consumers(channel: Channel, other: Channel, queue: str) -> None:
    for consumer in (channel, other):
        consumer.consume(queue)
    with other.refused(PRECONDITION_FAILED):
        other.queue_delete(queue, if_unused=True)
    other.consume(queue)
    other.queue_delete(queue)
    channel.wait(lambda: not channel.pika.consumer_tags, "the first consumer is cancelled")
    other.wait(lambda: not other.pika.consumer_tags, "the second consumer is cancelled")
    assert channel.pika.is_open and other.pika.is_open
