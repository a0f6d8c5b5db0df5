"""Attempts, dead letters, prefetch limits, priorities and large non-durable queues."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from datetime import timedelta
from pathlib import Path

import pulsar
import pytest
from celery import Celery
from pika.exceptions import NackError

from harness.names import NAMESPACE, TOPICS, payloads, unique
from harness.processes import capture
from harness.server import Server
from harness.waiting import TIMEOUT_S

from .clients import Amqp, Channel, bodies
from .management import Api

RESOURCE_ERROR = 506


def test_the_delivery_limit_outlasts_unloads(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        queue = channel.queue(x_queue_type="quorum", x_delivery_limit=3)
        channel.publish(queue, b"poison")
        for count in range(4):
            delivery = channel.get(queue)
            assert (delivery.properties.headers or {}).get("x-delivery-count", 0) == count
            channel.basic_nack(delivery.tag)
            if count in (0, 2):
                server.rest("PUT", f"{TOPICS}/{queue}/unload")
        assert channel.drain(queue) == []


def test_an_orderly_restart_marks_only_delivered_messages(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        queue = channel.queue()
        channel.publish(queue, *payloads(11))
        channel.get(queue)
        server.stop()
        server.start()
        channel = amqp.channel()
        assert [channel.get(queue).method.redelivered for _ in range(11)] == [True] + [False] * 10


@pytest.mark.parametrize("is_declared", [True, False], ids=["full", "missing"])
def test_dead_letters_wait_for_their_target(server: Server, is_declared: bool) -> None:
    with Amqp(server.address) as amqp:
        channel, target = amqp.channel(), unique("target")
        if is_declared:
            channel.queue(target, x_max_length=2, x_overflow="reject-publish")
        route = {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": target, "x_dead_letter_strategy": "at-least-once"}
        queue = channel.queue(None, True, x_queue_type="quorum", x_overflow="reject-publish", **route)
        channel.publish(queue, *payloads(5))
        for _ in range(5):
            channel.basic_reject(channel.get(queue).tag, requeue=False)
        assert channel.depth(queue) == 0
        if not is_declared:
            server.rest("PUT", f"{TOPICS}/{queue}/unload")
            assert channel.depth(queue) == 0
            channel.queue(target)
        channel.consume(target, auto_ack=True)
        assert sorted(bodies(channel.receive(5))) == payloads(5)


@pytest.mark.parametrize("has_exchange", [True, False], ids=["full", "no-exchange"])
def test_dead_letters_wait_by_default(server: Server, has_exchange: bool) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        exchange = channel.exchange("fanout") if has_exchange else unique("later")
        target = channel.queue(x_max_length=2, x_overflow="reject-publish")
        if has_exchange:
            channel.queue_bind(target, exchange)
        queue = channel.queue(x_dead_letter_exchange=exchange)
        channel.publish(queue, *payloads(5))
        for _ in range(5):
            channel.basic_reject(channel.get(queue).tag, requeue=False)
        # Nothing shows that the broker has tried to route them.
        time.sleep(0.5)
        if not has_exchange:
            binding = {"source": exchange, "destination": target, "destination_type": "queue", "routing_key": ""}
            definitions = {"exchanges": [{"name": exchange, "type": "fanout", "durable": True}], "bindings": [binding]}
            Api(server.http, server.address)("POST", "definitions/%2F", definitions)
        channel.consume(target, auto_ack=True)
        assert sorted(bodies(channel.receive(5))) == payloads(5)


def test_a_deletion_counts_the_dead_letters_that_wait_for_a_queue(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel, target = amqp.channel(), unique("target")
        queue = channel.queue(x_dead_letter_exchange="", x_dead_letter_routing_key=target, x_max_length=1)
        channel.publish(queue, *payloads(4))
        arguments = ["admin", "queues", "delete", NAMESPACE, queue, "--dry-run", "--http", server.http]
        assert "drop 4 messages" in capture(server.binary, *arguments)[1]
        channel.consume(channel.queue(target), auto_ack=True)
        assert sorted(bodies(channel.receive(3))) == payloads(3)


def test_turning_delays_off_releases_the_waiting_messages(server: Server) -> None:
    with Amqp(server.address) as amqp, closing(pulsar.Client(server.url)) as client:
        channel = amqp.channel()
        channel.consume(queue := channel.queue(), auto_ack=True)
        producer = client.create_producer(queue)
        producer.send(b"delayed", deliver_after=timedelta(hours=1))
        producer.send(b"at once")
        assert bodies(channel.receive(1)) == [b"at once"]
        server.rest("POST", f"{TOPICS}/{queue}/delayedDelivery", {"active": False, "tickTime": 1000})
        assert bodies(channel.receive(1)) == [b"delayed"]


@pytest.mark.only_geminga
def test_a_quorum_queue_without_dead_letters_drops_nothing(channel: Channel) -> None:
    queue = channel.queue(x_queue_type="quorum")
    channel.publish(queue, b"retried")
    for _ in range(25):
        channel.basic_nack(channel.get(queue).tag)
    assert channel.get(queue).body == b"retried"


def test_a_waiting_dead_letter_counts_and_lets_others_pass(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        entry, target = channel.exchange("fanout"), channel.queue()
        queue = channel.bound(
            entry, x_max_length=2, x_overflow="reject-publish", x_dead_letter_exchange="", x_dead_letter_strategy="at-least-once"
        )
        for key in ("missing", target):
            channel.publish(key, b"rejected", exchange=entry)
            channel.basic_reject(channel.get(queue).tag, requeue=False)
        channel.await_depth(target, 1)
        assert "dead_letters_waiting" in str(server.rest("GET", f"{TOPICS}/{queue}/explain"))
        with pytest.raises(NackError):
            channel.publish(queue, *payloads(2))
        channel.queue_purge(queue)
        channel.publish(queue, *payloads(2))


def test_a_non_durable_queue_keeps_more_than_its_memory(amqp: Amqp) -> None:
    """100 MiB, in messages that fit the size limit of the test cluster."""
    channel = amqp.channel(confirms=False)
    queue = channel.queue(durable=False)
    for number in range(800):
        channel.publish(queue, number.to_bytes(4, "big") * (32 << 10))
    channel.await_depth(queue, 800)
    assert all(channel.get(queue, auto_ack=True).body == number.to_bytes(4, "big") * (32 << 10) for number in range(800))


def test_a_refusal_disconnects_a_publisher_without_confirms(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel(confirms=False)
        queue = channel.queue()
        server.rest("POST", f"{TOPICS}/{queue}/terminate")
        with channel.refused(RESOURCE_ERROR):
            channel.publish(queue, b"refused")
            channel.wait(lambda: False, "the connection is closed")


@pytest.mark.parametrize("is_set_first", [True, False])
def test_a_full_channel_leaves_messages_to_others(channel: Channel, other: Channel, queue: str, is_set_first: bool) -> None:
    if is_set_first:
        channel.basic_qos(prefetch_count=1, global_qos=True)
    channel.consume(queue)
    channel.basic_qos(prefetch_count=1, global_qos=True)
    channel.publish(queue, b"first", b"second")
    assert bodies(channel.receive(1)) == [b"first"]
    other.consume(queue)
    assert [(it.body, it.method.redelivered) for it in other.receive(1)] == [(b"second", False)]


def test_a_channel_limit_can_change_and_keeps_the_order(channel: Channel, queue: str) -> None:
    channel.consume(queue)
    channel.basic_qos(prefetch_count=1, global_qos=True)
    channel.publish(queue, *payloads(20))
    received = channel.receive(1)
    channel.basic_qos(prefetch_count=3, global_qos=True)
    received += channel.receive(2)
    for nth in range(17):
        channel.basic_ack(received[nth].tag)
        received += channel.receive(1)
    assert bodies(received) == payloads(20)


def test_a_quorum_queue_prefers_high_priorities(channel: Channel) -> None:
    queue = channel.queue(x_queue_type="quorum")
    for number, priority in enumerate([0, 4, 5, 9, 5, 5, 5]):
        channel.publish(queue, b"%d" % number, priority=priority)
    assert b"".join(channel.drain(queue)) == b"2304516"


def test_celery_runs_a_task_while_its_workers_hold_later_ones(addresses: list[str]) -> None:
    url, queue = f"amqp://{addresses[0]}", unique("tasks")
    with ExitStack() as stack:
        for name in ("first", "second"):
            flags = f"-q -A countdown_tasks worker -n {name}@{queue} -Q {queue} -c 1 --prefetch-multiplier 1 -P threads"
            command = [sys.executable, "-B", "-m", "celery", *flags.split(), "--without-mingle"]
            worker = subprocess.Popen(command, cwd=Path(__file__).parent, env=os.environ | {"CELERY_BROKER_URL": url})
            stack.enter_context(worker)
            stack.callback(worker.kill)
        client = stack.enter_context(Celery(broker=url, backend="rpc://"))
        for _ in range(2):
            client.send_task("double", (0,), countdown=3600, queue=queue)
        assert client.send_task("double", (21,), queue=queue).get(TIMEOUT_S) == 42


def test_a_message_that_crashes_its_consumer_spares_those_that_were_prefetched(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        queue = channel.queue(x_queue_type="quorum", x_delivery_limit=1)
        channel.publish(queue, b"poison", *payloads(3))
        for _ in range(2):
            channel.consume(queue)
            assert bodies(channel.receive(4))[0] == b"poison"
            channel.connection.close()
            channel = amqp.channel()
        channel.await_depth(queue, 3)
        assert channel.drain(queue) == payloads(3)


def test_prefetched_messages_keep_their_attempts(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        queue = channel.queue(x_queue_type="quorum", x_delivery_limit=2)
        channel.publish(queue, b"poison", *payloads(3))
        for count in (4, 4, 4, 3):
            channel.consume(queue)
            channel.receive(count)
            channel.connection.close()
            channel = amqp.channel()
        channel.await_depth(queue, 3)
        assert channel.drain(queue) == payloads(3)


def test_a_quorum_queue_counts_deliveries_without_a_limit(channel: Channel) -> None:
    queue = channel.queue(x_queue_type="quorum", x_delivery_limit=-1)
    channel.publish(queue, b"x")
    channel.basic_nack(channel.get(queue).tag)
    channel.await_depth(queue, 1)
    assert channel.get(queue).properties.headers["x-delivery-count"] == 1


def test_a_single_active_consumer_yields_to_a_higher_priority_once_it_holds_nothing(channel: Channel, other: Channel) -> None:
    queue = channel.queue(x_queue_type="quorum", x_single_active_consumer=True)
    channel.consume(queue)
    channel.publish(queue, b"held")
    (held,) = channel.receive(1)
    other.consume(queue, x_priority=5)
    other.publish(queue, b"next")
    for each in (channel, other):
        each.sync()
    assert channel.inbox + other.inbox == []
    channel.basic_ack(held.tag)
    assert bodies(other.receive(1)) == [b"next"]


def test_a_single_active_consumer_continues_once_its_challenger_has_left(channel: Channel, other: Channel) -> None:
    queue = channel.queue(x_queue_type="quorum", x_single_active_consumer=True)
    channel.consume(queue)
    channel.publish(queue, b"held")
    channel.receive(1)
    other.basic_cancel(other.consume(queue, x_priority=5))
    other.publish(queue, b"next")
    assert bodies(channel.receive(1)) == [b"next"]
