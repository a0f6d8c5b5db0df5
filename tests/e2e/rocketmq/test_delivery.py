"""Routes, partitions and delivery. Each case uses both brokers, so one of its clients is not at the topic's owner."""

import gzip
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.rocketmq_admin import Admin
from harness.cluster import Cluster
from harness.names import payloads, unique
from harness.presets import cluster_up

from .clients import Client, Consumer, Refused, bodies, refused
from .servers import Target, cluster_admin

geminga_only = pytest.mark.usefixtures("binary")
plain_and_partitioned = pytest.mark.parametrize("queues", [1, 4])


@plain_and_partitioned
def test_a_route_names_the_endpoint_of_the_client(target: Target, topic: str, queues: int) -> None:
    for address in target.addresses:
        with Client(address) as client:
            route = client.route(topic)
        assert sorted(queue.id for queue in route) == list(range(queues))
        assert {f"{each.host}:{each.port}" for queue in route for each in queue.broker.endpoints.addresses} == {address}


@plain_and_partitioned
def test_members_share_the_messages(client: Client, other: Client, topic: str, consumer: Consumer, queues: int) -> None:
    for number, payload in enumerate(payloads(24)):
        (client if number < 12 else other).send(topic, payload, queue_id=number % queues)
    member = client.consumer(topic, consumer.group)
    first, second = consumer.receive(12), member.receive(12)
    assert sorted(bodies(first + second), key=int) == payloads(24)
    places = {(message.system_properties.queue_id, message.system_properties.queue_offset) for message in first + second}
    assert len(places) == 24 and {queue for queue, _ in places} == set(range(queues))
    member.hide(first[0], 0.1)
    member.ack(*first[1:])
    consumer.ack(*second)
    assert bodies(consumer.consume(1)) == [first[0].body]


@plain_and_partitioned
def test_a_message_ends_a_long_poll(client: Client, topic: str, consumer: Consumer, queues: int) -> None:
    for member in (consumer, client.consumer(topic, consumer.group)):
        with ThreadPoolExecutor() as pool:
            began, waiting = time.monotonic(), pool.submit(member.poll, wait_s=20)
            time.sleep(0.1)
            client.send(topic, b"x", queue_id=queues - 1)
            assert bodies(waiting.result()) == [b"x"] and time.monotonic() - began < 19


@geminga_only
def test_the_first_group_gets_earlier_messages(client: Client, other: Client, topic: str) -> None:
    assert [client.send(topic, payload).offset for payload in payloads(3)] == [0, 1, 2]
    assert bodies(other.consumer(topic, unique("group")).consume(3)) == payloads(3)


def test_a_compressed_body_can_be_decoded(client: Client, topic: str, consumer: Consumer) -> None:
    client.send(topic, gzip.compress(b"x" * 10_000), body_encoding="GZIP")
    (message,) = consumer.consume(1)
    assert (gzip.decompress(message.body) if message.system_properties.body_encoding == 2 else message.body) == b"x" * 10_000


def test_a_group_changes_its_filter(client: Client, topic: str, consumer: Consumer) -> None:
    for unwanted, wanted in (("b", "it's"), ("it's", "b")):
        expression = {"type": "TAG", "expression": wanted}
        client.send(topic, b"unwanted", tag=unwanted)
        client.send(topic, b"wanted", tag=wanted)
        assert bodies(consumer.consume(1, filter_expression=expression)) == [b"wanted"]


@geminga_only
def test_a_second_filter_is_refused_while_the_first_is_in_use(client: Client, other: Client, topic: str) -> None:
    first, second = ({"type": "TAG", "expression": tag} for tag in "ab")
    client.send(topic, b"early", tag="a")
    group = unique("group")
    old, new = client.consumer(topic, group), other.consumer(topic, group)
    assert bodies(old.consume(1, filter_expression=first)) == [b"early"]
    client.send(topic, b"late", tag="a")
    with refused("BAD_REQUEST"):
        new.poll(filter_expression=second)
    assert bodies(old.consume(1, filter_expression=first)) == [b"late"]
    assert not old.poll(filter_expression=second)
    client.send(topic, b"changed", tag="b")
    assert bodies(new.consume(1, filter_expression=second)) == [b"changed"]


def test_the_invisible_time_can_be_extended(client: Client, topic: str, consumer: Consumer) -> None:
    for payload in payloads(2):
        client.send(topic, payload)
    extended, expiring = consumer.receive(2)
    for message, seconds in ((extended, 2), (extended, 600), (expiring, 2)):
        consumer.hide(message, seconds)
    assert bodies(consumer.consume(1) + consumer.poll()) == [expiring.body]


def test_a_push_consumer_that_leaves_returns_its_messages(client: Client, topic: str, consumer: Consumer) -> None:
    client.send(topic, b"x")
    leaving = client.consumer(topic, consumer.group, "PUSH_CONSUMER")
    leaving.receive(1, auto_renew=True, invisible_duration=None)
    assert not consumer.poll()
    client.call("NotifyClientTermination", group=consumer.group)
    client.close()
    began = time.monotonic()
    assert bodies(consumer.consume(1)) == [b"x"] and time.monotonic() - began < 25


@pytest.mark.long
def test_a_slow_push_consumer_keeps_its_message(client: Client, topic: str, consumer: Consumer) -> None:
    client.send(topic, b"x")
    slow = client.consumer(topic, consumer.group, "PUSH_CONSUMER")
    (message,) = slow.receive(1, auto_renew=True, invisible_duration=None)
    for _ in range(8):
        client.call("Heartbeat", group=consumer.group, client_type="PUSH_CONSUMER")
        assert not consumer.poll(wait_s=10)
    slow.ack(message)


@geminga_only
@plain_and_partitioned
@pytest.mark.parametrize("kind", ["FIFO"])
def test_a_failed_message_blocks_only_its_message_group(client: Client, topic: str, consumer: Consumer, queues: int) -> None:
    client.send(topic, b"failed", message_group="a")
    (failed,) = consumer.receive(1)
    consumer.hide(failed, 600)
    for number, payload in enumerate(payloads(8)):
        client.send(topic, payload, message_group="ab"[number // 4], queue_id=number % queues)
    member = replace(consumer, client=client)
    assert bodies(member.consume(4) + member.poll()) == payloads(4, 4)
    member.dead_letter(failed)
    assert bodies(consumer.consume(4)) == payloads(4)
    (dead,) = client.consumer(f"%DLQ%{consumer.group}", "inspector").consume(1)
    assert (dead.body, dead.system_properties.dead_letter_queue.topic) == (b"failed", topic)


@geminga_only
@plain_and_partitioned
@pytest.mark.parametrize("kind", ["TRANSACTION"])
def test_the_first_decision_is_final(client: Client, other: Client, topic: str, consumer: Consumer) -> None:
    rolled_back, committed = client.send_half(topic, b"rolled back"), other.send_half(topic, b"committed")
    other.end(topic, rolled_back, "ROLLBACK")
    with ThreadPoolExecutor() as pool:
        commits = [pool.submit(sender.end, topic, committed) for sender in (client, other) * 3]
    assert any(commit.exception() is None for commit in commits)
    for half, resolution in ((rolled_back, "COMMIT"), (committed, "COMMIT"), (committed, "ROLLBACK")):
        with suppress(Refused):
            client.end(topic, half, resolution)
    assert bodies(consumer.consume(1) + consumer.poll()) == [b"committed"]


# It needs two brokers: a single one asks the sender, which is known to have a checker.
@pytest.mark.full
def test_a_check_back_reaches_a_producer_at_any_broker(admin: Admin, client: Client, other: Client) -> None:
    waiting = []
    for sender, checker in ((client, other), (other, client)):
        topic = admin.topic(unique("topic"), "TRANSACTION")
        sender.send_half(topic, b"x")
        waiting.append((topic, checker, admin.group(unique("group"), topic), checker.check_backs(topic)))
    for topic, checker, group, check_backs in waiting:
        # Each client also gets the check-backs of the topic to which it has sent.
        checker.end(topic, next(it for it in check_backs if it.message.topic.name == topic))
        assert bodies(client.consumer(topic, group).consume(1)) == [b"x"]


@pytest.mark.parametrize("kind", ["TRANSACTION"])
def test_a_half_message_is_rolled_back_after_the_last_check(stable_cluster: Cluster, client: Client, topic: str) -> None:
    cluster_admin(stable_cluster).configure(topic, max_checks=2)
    check_backs, halves = client.check_backs(topic), []
    # The checks of the later messages show that time has passed for the first one.
    for payload in payloads(3):
        halves.append(client.send_half(topic, payload))
        assert [next(check_backs).message.body for _ in range(2)] == [payload] * 2
    with suppress(Refused):
        client.end(topic, halves[0])
    assert not client.consumer(topic, "group").poll(wait_s=1)


def test_cluster_up(binary: str, etcd: str, tmp_path: Path) -> None:
    with cluster_up(binary, tmp_path, "rocketmq") as address, Client(address) as client:
        client.send("orders", b"x")
        assert bodies(client.consumer("orders", "group").consume(1)) == [b"x"]
