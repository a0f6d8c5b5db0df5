"""The lifetime of queues, and their arguments: dead letters, TTL, length limits and priorities."""

import time
from contextlib import nullcontext
from typing import Any

import pytest
from pika.exceptions import NackError

from harness.names import payloads
from harness.waiting import wait_until

from .clients import PRECONDITION_FAILED, RESOURCE_LOCKED, Channel, Delivery, bodies


@pytest.fixture
def dead_letters(other: Channel) -> dict[str, Any]:
    """The arguments that send dead letters to a consumer on `other`."""
    exchange = other.exchange("direct")
    other.consume(other.bound(exchange, "dead"), auto_ack=True)
    return {"x_dead_letter_exchange": exchange, "x_dead_letter_routing_key": "dead"}


def deaths(delivery: Delivery) -> list[tuple[str, str, int]]:
    return [(death["queue"], death["reason"], death["count"]) for death in delivery.properties.headers["x-death"]]


@pytest.mark.parametrize(
    "name", ["", "a/b c%2F:ü#", "orders-partition-0", "__change_events", "..", "x" * 255], ids=lambda n: n[:20]
)
def test_names(channel: Channel, other: Channel, name: str) -> None:
    queue = channel.queue(name)
    assert queue == name if name else queue.startswith("amq.gen-")
    other.publish(queue, b"x", mandatory=True)
    assert channel.drain(queue) == [b"x"]


def test_purge_spares_unacknowledged_messages(channel: Channel, other: Channel, queue: str) -> None:
    channel.publish(queue, *payloads(5))
    held = channel.get(queue)
    assert other.queue_purge(queue).method.message_count == 4
    channel.basic_nack(held.tag)
    assert channel.drain(queue) == [b"0"]


def test_a_deleted_queue_starts_again_without_messages_and_bindings(channel: Channel, other: Channel, durable: bool) -> None:
    exchange = channel.exchange("fanout")
    queue = channel.bound(exchange, durable=durable)
    other.publish(queue, *payloads(2))
    with channel.refused(PRECONDITION_FAILED):
        channel.queue_delete(queue, if_empty=True)
    assert [channel.queue_delete(queue).method.message_count for _ in range(2)] == [2, 0]
    channel.queue(queue, durable)
    other.publish("", b"unbound", exchange=exchange)
    other.publish(queue, b"new")
    assert channel.drain(queue) == [b"new"]


def test_an_exclusive_queue_belongs_to_its_connection(channel: Channel, other: Channel) -> None:
    queue = channel.queue(durable=False, exclusive=True)
    for call in (other.depth, other.consume, other.get, other.queue_purge, other.queue_delete):
        with other.refused(RESOURCE_LOCKED):
            call(queue)
    other.publish(queue, b"reply")
    assert Channel(channel.connection).drain(queue) == [b"reply"]
    channel.connection.close()
    wait_until(lambda: not other.exists(queue), "the queue is deleted")


def test_an_auto_delete_queue_ends_with_its_last_consumer(channel: Channel, other: Channel, durable: bool) -> None:
    queue = channel.queue(durable=durable, auto_delete=True)
    other.consume(queue)
    channel.basic_cancel(channel.consume(queue))
    assert channel.exists(queue)
    other.connection.close()
    wait_until(lambda: not channel.exists(queue), "the queue is deleted")


def test_an_unused_queue_expires(channel: Channel, other: Channel, durable: bool) -> None:
    # A declaration counts as use, so the case watches for returned messages.
    queue, returned, publisher = channel.queue(durable=durable, x_expires=200), list[Any](), Channel(other.connection, False)
    publisher.add_on_return_callback(lambda *parts: returned.append(parts))
    publisher.wait(lambda: publisher.basic_publish("", queue, b"x", mandatory=True) or returned, "a message is returned")


def test_a_rejected_message_is_dead_lettered(
    channel: Channel, other: Channel, durable: bool, dead_letters: dict[str, Any]
) -> None:
    queue = channel.queue(durable=durable, **dead_letters)
    channel.publish(queue, b"x", headers={"kept": 1}, expiration="600000")
    channel.basic_reject(channel.get(queue).tag, requeue=False)
    (dead,) = other.receive(1)
    assert (dead.body, dead.method.routing_key, dead.properties.expiration) == (b"x", "dead", None)
    headers = dead.properties.headers
    assert (deaths(dead), headers["kept"], headers["x-first-death-queue"]) == ([(queue, "rejected", 1)], 1, queue)
    assert [headers["x-death"][0][key] for key in ("exchange", "routing-keys", "original-expiration")] == ["", [queue], "600000"]


@pytest.mark.parametrize(("of_queue", "of_message"), [(200, None), (200, "600000"), (600_000, "200")])
def test_the_shorter_ttl_applies(
    channel: Channel, other: Channel, durable: bool, dead_letters: dict[str, Any], of_queue: int, of_message: str | None
) -> None:
    queue, began = channel.queue(durable=durable, x_message_ttl=of_queue, **dead_letters), time.monotonic()
    channel.publish(queue, *payloads(3), expiration=of_message)
    dead = other.receive(3)
    assert time.monotonic() - began > 0.19
    assert (bodies(dead), deaths(dead[0]), channel.depth(queue)) == (payloads(3), [(queue, "expired", 1)], 0)


def test_ttl_0_delivers_only_to_a_waiting_consumer(
    channel: Channel, other: Channel, durable: bool, dead_letters: dict[str, Any]
) -> None:
    queue = channel.queue(durable=durable, x_message_ttl=0, **dead_letters)
    channel.publish(queue, b"expired")
    assert bodies(other.receive(1)) == [b"expired"]
    channel.consume(queue)
    channel.publish(queue, b"delivered")
    assert bodies(channel.receive(1)) == [b"delivered"]


def test_retry_through_a_delay_queue(channel: Channel, other: Channel) -> None:
    work = channel.queue(x_dead_letter_exchange="", x_dead_letter_routing_key="delay")
    channel.queue("delay", x_dead_letter_exchange="", x_dead_letter_routing_key=work, x_message_ttl=20)
    channel.publish(work, b"x")
    other.consume(work)
    for _ in range(3):
        other.basic_nack(other.receive(1)[0].tag, requeue=False)
    assert deaths(other.receive(1)[0]) == [("delay", "expired", 3), (work, "rejected", 3)]


def test_a_dead_letter_cycle_without_a_rejection_is_dropped(channel: Channel, other: Channel) -> None:
    exchange = channel.exchange("fanout")
    looping = channel.bound(exchange, x_dead_letter_exchange=exchange, x_message_ttl=1)
    other.consume(other.bound(exchange))
    for payload in payloads(5):
        channel.publish(looping, payload)
        assert bodies(other.receive(1)) == [payload]


def test_a_republished_dead_letter_is_no_cycle(channel: Channel) -> None:
    queue = channel.queue()
    delay = channel.queue(x_message_ttl=1, x_dead_letter_exchange="", x_dead_letter_routing_key=queue)
    channel.consume(queue)
    channel.publish(delay, b"retry", headers={"x-death": [{"queue": queue, "reason": "expired", "count": 1}]})
    assert deaths(channel.receive(1)[0]) == [(delay, "expired", 1)]


def test_delivery_limit(channel: Channel, other: Channel, dead_letters: dict[str, Any]) -> None:
    queue = channel.queue(x_queue_type="quorum", x_delivery_limit=2, **dead_letters)
    channel.publish(queue, b"poison")
    channel.consume(queue)
    for count in range(3):
        (delivery,) = channel.receive(1)
        assert (delivery.properties.headers or {}).get("x-delivery-count", 0) == count
        channel.basic_reject(delivery.tag)
    assert deaths(other.receive(1)[0]) == [(queue, "delivery_limit", 1)]


@pytest.mark.parametrize("limit", ["x_max_length", "x_max_length_bytes"])
@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish", "reject-publish-dlx"])
def test_length_limits(
    channel: Channel, other: Channel, durable: bool, dead_letters: dict[str, Any], limit: str, overflow: str
) -> None:
    queue, drops = channel.queue(durable=durable, x_overflow=overflow, **dead_letters | {limit: 3}), overflow == "drop-head"
    other.publish(queue, *payloads(3))
    with nullcontext() if drops else pytest.raises(NackError):
        other.publish(queue, b"3")
    assert channel.drain(queue) == payloads(3, 1 if drops else 0)
    if overflow != "reject-publish":
        (dead,) = other.receive(1)
        assert (dead.body, deaths(dead)) == (b"0" if drops else b"3", [(queue, "maxlen", 1)])


def test_priorities(channel: Channel, other: Channel, durable: bool) -> None:
    queue = channel.queue(durable=durable, x_max_priority=5)
    for body, priority in {b"4": None, b"2": 1, b"0": 5, b"1": 200, b"3": 1, b"5": 0}.items():
        channel.publish(queue, body, priority=priority)
    other.consume(queue)
    assert bodies(other.receive(6)) == payloads(6)


@pytest.mark.parametrize("replaces_keys", [False, True])
def test_a_dead_letter_follows_its_hidden_keys(channel: Channel, durable: bool, replaces_keys: bool) -> None:
    exchange = channel.exchange("direct")
    options: dict[str, Any] = {"x_dead_letter_routing_key": "open"} if replaces_keys else {}
    source = channel.queue(durable=durable, x_dead_letter_exchange=exchange, **options)
    hidden, shown = channel.bound(exchange, "hidden"), channel.bound(exchange, "open")
    channel.publish("open", b"x", headers={"BCC": [source, "hidden"]})
    channel.basic_reject(channel.get(source).tag, requeue=False)
    channel.await_depth(shown, 1)
    channel.await_depth(hidden, 0 if replaces_keys else 1)
    assert "hidden" not in str(channel.get(shown).properties.headers)


# RabbitMQ can lose them.
@pytest.mark.usefixtures("binary")
def test_dead_letters_outlast_their_exclusive_queue(channel: Channel, other: Channel) -> None:
    target, count = other.queue(), 80
    source = channel.queue(durable=False, exclusive=True, x_dead_letter_exchange="", x_dead_letter_routing_key=target)
    channel.publish(source, *[bytes(100_000)] * count)
    tags = [channel.get(source).tag for _ in range(count)]
    channel.basic_nack(tags[-1], multiple=True, requeue=False)
    channel.connection.close()
    other.await_depth(target, count)
