"""Dead letters wait for their redrive, which gives them only to the subscription that has failed them."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pulsar
import pytest

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Kafka
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client, bodies
from e2e.topics.context import Context, receive
from harness.names import NAMESPACE, payloads, unique
from harness.processes import capture
from harness.rest import call
from harness.server import Server
from harness.waiting import wait_until

PLACEHOLDER = "geminga:unclaimed"
WEEK_MS = 7 * 24 * 3600 * 1000


@pytest.fixture
def context(server: Server, tmp_path: Path) -> Iterator[Context]:
    context = Context(server.url, server.http, f"public/{unique('redrive')}", tmp_path, server)
    yield context
    context.close()


def new_topic() -> str:
    return f"persistent://{NAMESPACE}/{unique('orders')}"


def redrive(context: Context, dead_letters: str, **request: Any) -> tuple[int, dict[str, int]]:
    redriven, skipped, place = 0, dict[str, int](), None
    while True:
        answer = context.call("POST", f"{dead_letters}/subscription/redrive/redrive", {**request, "from": place})
        redriven += sum(answer["redriven"].values())
        skipped |= {reason: skipped.get(reason, 0) + count for reason, count in answer["skipped"].items()}
        if not (place := answer["next"]):
            return redriven, skipped


def write_letters(context: Context, name: str, origin: str, values: list[bytes], **properties: str) -> str:
    context.call("PUT", f"{name}/subscription/inspect")
    producer = context.producer(name, batching=True)
    for value in values:
        producer.send_async(value, lambda *_: None, {"REAL_TOPIC": origin, **properties})
    producer.flush()
    return name


def stored_after_a_restart(context: Context, topic: str) -> list[bytes]:
    context.call("PUT", f"{topic}/unload")
    context.call("POST", f"{topic}/trim")
    return [record.value for record in context.read(topic)]


def test_no_other_reader_gets_the_copies(server: Server, context: Context) -> None:
    topic = new_topic()
    name = topic.rsplit("/", 1)[1]
    billing, shipping = (context.subscribe(topic, name, shared=True) for name in ("billing", "shipping"))
    context.call("PUT", f"{topic}/subscription/idle")
    producer = context.producer(topic)
    with Amqp(server.address_of("amqp")) as amqp, Nsq(server.address_of("nsq")) as nsq:
        channel = amqp.channel()
        channel.queue(name)
        nsq.subscribe(name)
        producer.send(b"before", partition_key="k")
        assert redrive(context, write_letters(context, f"{topic}-billing-DLQ", topic, payloads(300))) == (300, {})
        assert (context.backlog(topic, "idle"), channel.depth(name)) == (1, 1)
        # A reader must not wait for the last entry, which it never gets.
        assert [record.value for record in context.read(topic)] == [b"before"]
        producer.send(b"after", partition_key="l")
        assert channel.drain(name) == nsq.take(2) == [b"before", b"after"]
    assert [receive(billing).data() for _ in range(302)] == [b"before", *payloads(300), b"after"]
    for consumer in (shipping, context.subscribe(topic, "later")):
        assert [receive(consumer).data() for _ in range(2)] == [b"before", b"after"]
    with Kafka(server.address_of("kafka")) as kafka:
        for isolation in ("read_committed", "read_uncommitted"):
            assert [record.value for record in kafka.read(name, isolation_level=isolation)] == [b"before", b"after"]
    context.call("PUT", f"{topic}/compaction")
    wait_until(lambda: context.call("GET", f"{topic}/compaction")["status"] == "SUCCESS", "the topic is compacted")
    assert [record.value for record in context.read(topic, compacted=True)] == [b"before", b"after"]


def test_the_subscription_is_found_or_must_be_named(context: Context) -> None:
    topic = context.topic(keep=False)
    for name in ("billing", "shipping"):
        context.call("PUT", f"{topic}/subscription/{name}")
    recorded = write_letters(context, f"{topic}-failed", topic, [b"1"], REAL_SUBSCRIPTION="shipping")
    assert redrive(context, recorded, to=topic) == (1, {})
    unknown = write_letters(context, f"{topic}-dead", topic, [b"2", b"3"])
    deleted = write_letters(context, f"{topic}-deleted-DLQ", topic, [b"4"])
    for source, phrase in ((unknown, "needs a destination subscription"), (deleted, "has no subscription deleted")):
        redriven, skipped = redrive(context, source)
        assert redriven == 0 and phrase in str(skipped)
    assert redrive(context, unknown, toSubscription="billing") == (2, {})
    assert (context.backlog(topic, "billing"), context.backlog(topic, "shipping")) == (2, 1)


def test_a_client_cannot_pose_as_a_redrive(context: Context) -> None:
    topic, name = context.topic(), "geminga-redrive-1:keep"
    with pytest.raises(pulsar.PulsarException):
        context.producer(topic, producer_name=name)
    with pytest.raises(Exception, match="400"):
        call(context.http, "POST", f"/topics/{topic.replace('://', '/')}", {"producerName": name, "messages": [{"payload": ""}]})


def test_only_its_rocketmq_group_gets_a_dead_letter(server: Server, context: Context) -> None:
    topic, group = unique("orders"), unique("billing")
    with Client(server.address_of("rocketmq")) as client:
        billing, shipping = client.consumer(topic, group), client.consumer(topic, "shipping")
        billing.poll()
        shipping.poll()
        client.send(topic, b"failed")
        billing.dead_letter(billing.receive(1)[0])
        assert redrive(context, f"persistent/{NAMESPACE}/{quote(f'%DLQ%{group}')}") == (1, {})
        client.send(topic, b"later")
        assert bodies(billing.consume(2)) == bodies(shipping.consume(2)) == [b"failed", b"later"]


def test_a_redrive_evicts_nothing(context: Context) -> None:
    context.set_policy("backlogQuota", {"limitSize": 1 << 30, "policy": "consumer_backlog_eviction"})
    topic = context.topic()
    context.call("POST", f"{topic}/backlogQuota", {"limitSize": 45_000, "policy": "consumer_backlog_eviction"})
    context.producer(topic).send(bytes(10_000))
    letters = [bytes([number]) * 10_000 for number in range(10)]
    source = write_letters(context, f"{topic}-keep-DLQ", topic, letters)
    for dry_run in (True, False):
        redriven, skipped = redrive(context, source, limit=2, dryRun=dry_run)
        assert (redriven, list(skipped.values())) == (3, [7])
    consumer = context.subscribe(topic, "keep")
    assert [receive(consumer).data() for _ in range(4)] == [bytes(10_000), *letters[:3]]


@pytest.mark.parametrize("name", ["-sub-DLQ", "-dead"])
def test_dead_letters_wait_for_their_redrive(context: Context, name: str) -> None:
    context.set_policy("subscriptionExpirationTime", 1)
    topic = context.topic(keep=False)
    policy = pulsar.ConsumerDeadLetterPolicy(1, dead_letter_topic=(dead_letters := topic + name))
    consumer = context.subscribe(topic, shared=True, dead_letter_policy=policy, negative_ack_redelivery_delay_ms=100)
    context.producer(topic).send(b"poison")
    for _ in range(2):
        consumer.negative_acknowledge(receive(consumer))
    wait_until(lambda: context.backlog(topic) == 0, "the message is a dead letter")
    context.restart()
    assert stored_after_a_restart(context, dead_letters) == [b"poison"]
    assert redrive(context, dead_letters) == (1, {})
    assert receive(context.subscribe(topic, shared=True)).data() == b"poison"
    wait_until(lambda: not stored_after_a_restart(context, dead_letters), "the redrive has released the dead letter")


def test_produce_keeps_its_messages_for_a_week(binary: str, context: Context) -> None:
    topic, typed, retained, plain = (context.topic(keep=False) for _ in range(4))
    context.producer(typed, schema=pulsar.schema.StringSchema()).close()
    context.call("POST", f"{retained}/retention", {"retentionTimeInMinutes": 5, "retentionSizeInMB": -1})
    for name in (topic, typed, retained):
        assert capture(binary, "produce", name, "-m", "first", "-m", "second", "--http", context.http)[0] == 0
    context.producer(plain).send(b"of an application")
    lists = [context.call("GET", f"{name}/subscriptions") for name in (topic, typed, retained, plain)]
    assert lists == [[PLACEHOLDER], [PLACEHOLDER], [], []]
    assert stored_after_a_restart(context, topic) == [b"first", b"second"]

    path = f"{topic}/subscription/{PLACEHOLDER}/properties"
    properties, now_ms = context.call("GET", path), int(time.time() * 1000)
    assert now_ms + WEEK_MS // 2 < int(properties["geminga.endsAt"]) <= now_ms + WEEK_MS
    context.call("PUT", path, properties | {"geminga.endsAt": str(now_ms + WEEK_MS // 7)})
    assert capture(binary, "produce", topic, "-m", "third", "--http", context.http)[0] == 0
    assert int(context.call("GET", path)["geminga.endsAt"]) >= now_ms + WEEK_MS
    context.call("PUT", path, properties | {"geminga.endsAt": str(now_ms)})
    wait_until(lambda: not stored_after_a_restart(context, topic), "the placeholder has ended")


@pytest.mark.full
def test_a_shutdown_during_a_redrive_sends_nothing_twice(context: Context, server: Server) -> None:
    topic = context.topic()
    source = f"{topic}-keep-DLQ"
    context.call("PUT", f"{source}/subscription/inspect")
    producer = context.producer(source, batching=True, block_if_queue_full=True)
    for value in payloads(30_000):
        producer.send_async(value, lambda *_: None, {"REAL_TOPIC": topic})
    producer.flush()
    with ThreadPoolExecutor() as pool:
        pool.submit(redrive, context, source)
        wait_until(lambda: context.backlog(topic, "keep") > 0, "the redrive has begun")
        server.stop(30)
    server.start()
    redrive(context, source)
    context.producer(topic).send(b"end")
    consumer = context.subscribe(topic, "keep")
    assert sum(1 for _ in iter(lambda: receive(consumer).data(), b"end")) == 30_000
