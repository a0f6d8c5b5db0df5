"""The exchange types that RabbitMQ has as plugins."""

import time

import pytest

from harness.names import payloads
from harness.server import Server

from .clients import PRECONDITION_FAILED, Amqp, Channel, bodies

KEYS = [str(number) for number in range(200)]


def delayed(channel: Channel) -> str:
    return channel.exchange("x-delayed-message", arguments={"x-delayed-type": "topic"})


def test_a_delayed_message_is_routed_when_it_is_due(binary: str, channel: Channel, other: Channel) -> None:
    exchange, start = delayed(channel), time.time()
    for body, headers in ((b"late", {"x-delay": 3000}), (b"soon", {"x-delay": 2000}), (b"now", None)):
        queue = other.bound(exchange, "a.#") if headers is None else ""
        channel.publish("a.b", body, exchange=exchange, headers=headers)
    other.consume(queue)
    deliveries = other.receive(3)
    assert bodies(deliveries) == [b"now", b"soon", b"late"] and time.time() - start >= 3
    assert (deliveries[2].method.exchange, deliveries[2].properties.headers) == (exchange, {"x-delay": -3000})
    with channel.refused(PRECONDITION_FAILED):
        channel.exchange("x-delayed-message")


@pytest.mark.only_geminga
def test_a_delayed_message_waits_for_room(channel: Channel) -> None:
    exchange = delayed(channel)
    small, large = channel.bound(exchange, "#", x_max_length=1, x_overflow="reject-publish"), channel.bound(exchange, "#")
    channel.publish("", *payloads(3), exchange=exchange, headers={"x-delay": 100})
    channel.await_depth(large, 3)
    channel.consume(small, auto_ack=True)
    assert sorted(bodies(channel.receive(3))) == channel.drain(large) == payloads(3)


def test_delayed_messages_outlast_a_crash_and_keep_their_order(server: Server) -> None:
    with Amqp(server.address) as amqp:
        exchange = delayed(channel := amqp.channel())
        queue = channel.bound(exchange, "#")
        channel.publish("", *payloads(30), exchange=exchange, headers={"x-delay": 2000})
    server.restart()
    with Amqp(server.address) as amqp:
        (channel := amqp.channel()).consume(queue)
        received: list[bytes] = []
        while b"29" not in received:
            received += bodies(channel.receive(1))
        # Messages that were due before the crash may be routed twice.
        assert list(dict.fromkeys(received)) == payloads(30)


def test_a_hash_exchange_spreads_keys_by_weight(channel: Channel) -> None:
    exchange = channel.exchange("x-consistent-hash")
    queues = [channel.bound(exchange, weight) for weight in ("10", "40")]
    for key in KEYS * 2:
        channel.publish(key, key.encode(), exchange=exchange)
    light, heavy = (channel.drain(queue) for queue in queues)
    assert len(light) + len(heavy) == 2 * len(KEYS) and not set(light) & set(heavy) and 0 < len(light) < len(heavy)
    with channel.refused(PRECONDITION_FAILED):
        channel.bound(exchange, "heavy")


def test_a_random_exchange_gives_each_message_to_one_queue(channel: Channel) -> None:
    exchange = channel.exchange("x-local-random")
    queues = [channel.bound(exchange, "") for _ in range(2)]
    for number in range(50):
        channel.publish("", b"%d" % number, exchange=exchange)
    first, second = (channel.drain(queue) for queue in queues)
    assert first and second and sorted(map(int, first + second)) == list(range(50))


@pytest.mark.parametrize("arguments", [{"hash-header": "user"}, {"hash-property": "message_id"}], ids=["header", "property"])
def test_a_hash_exchange_can_ignore_the_key(channel: Channel, arguments: dict[str, str]) -> None:
    exchange = channel.exchange("x-consistent-hash", arguments=arguments)
    queues = [channel.bound(exchange, "1") for _ in range(3)]
    for key in KEYS[:20]:
        channel.publish(key, b"x", exchange=exchange, headers={"user": "a"}, message_id="a")
    assert sorted(len(channel.drain(queue)) for queue in queues) == [0, 0, 20]
