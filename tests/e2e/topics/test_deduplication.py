"""Message deduplication."""

import random
from collections.abc import Callable
from typing import Any

import pulsar
import pytest

from .context import Context, Record, expect, receive, send


def numbered(first: int, end: int) -> list[Record]:
    return [Record("", str(number).encode()) for number in range(first, end)]


def writer(context: Context, topic: str, name: str = "writer", **options: Any) -> pulsar.Producer:
    return context.producer(topic, producer_name=name, send_timeout_millis=0, **options)


def deduplicated_topic(context: Context, keep: bool = True) -> str:
    context.set_policy("deduplication", True)
    return context.topic(keep)


def test_deduplication_is_off_by_default(context: Context) -> None:
    topic = context.topic()
    producer = writer(context, topic)
    for _ in range(2):
        send(producer, numbered(1, 4), 1)
    expect(context.read(topic), numbered(1, 4) * 2, "stored messages")


def test_deduplication_drops_repeated_sequence_ids(context: Context) -> None:
    topic = deduplicated_topic(context)
    producer = writer(context, topic)
    expect(producer.last_sequence_id(), -1, "last sequence id of a new producer")
    send(producer, numbered(1, 5), 1)
    ids = send(producer, numbered(3, 7), 3)
    expect([one.entry_id() == -1 for one in ids], [True, True, False, False], "receipts that mark a repeat")
    send(producer, numbered(20, 21), 20)
    send(producer, numbered(10, 11), 10)
    send(writer(context, topic, "other"), numbered(1, 2), 1)
    expect(context.read(topic), numbered(1, 7) + numbered(20, 21) + numbered(1, 2), "stored messages")
    producer.close()
    expect(writer(context, topic).last_sequence_id(), 20, "last sequence id after reconnecting")


def test_deduplication_drops_repeated_batches(context: Context) -> None:
    topic = deduplicated_topic(context)
    producer = writer(context, topic, batching=True)
    # This client tells the broker only the first sequence id of a batch, so a repeat must have the same boundaries.
    for first, end in ((1, 10), (10, 20), (1, 10), (10, 20), (20, 30)):
        send(producer, numbered(first, end), first)
    expect(context.read(topic), numbered(1, 30), "stored messages")


def test_deduplication_keeps_all_chunks_of_a_message(context: Context) -> None:
    topic = deduplicated_topic(context)
    consumer = context.subscribe(topic)
    producer = writer(context, topic, chunking_enabled=True)
    large = [random.Random(seed).randbytes(6 << 20) for seed in range(2)]
    for payload, sequence_id in ((large[0], 1), (large[0], 1), (large[1], 2), (b"end", 3)):
        producer.send(payload, sequence_id=sequence_id)
    received = [receive(consumer).data() for _ in range(3)]
    assert received == [*large, b"end"], f"received other messages, of {[len(data) for data in received]} bytes"


def test_deduplication_of_a_topic_overrides_the_namespace(context: Context) -> None:
    topic = context.topic()
    context.call("POST", f"{topic}/deduplicationEnabled", True)
    context.unload(topic)
    producer = writer(context, topic)
    for _ in range(2):
        send(producer, numbered(1, 4), 1)
    expect(context.read(topic), numbered(1, 4), "stored messages")


def check_reload(context: Context, reload: Callable[[str], None]) -> None:
    """Covers a state that is only in the log's tail, and one that is older than several ledgers."""
    topic, unsubscribed = deduplicated_topic(context), context.topic(keep=False)
    for name in (topic, unsubscribed):
        early = writer(context, name, "early")
        send(early, numbered(1, 4), 1)
        early.close()
    expected = numbered(1, 4)
    for first, end in ((1, 5), (5, 1300)):
        for name in (topic, unsubscribed):
            producer = writer(context, name)
            send(producer, numbered(first, end), first)
            producer.close()
        expected += numbered(first, end)
        for name in (topic, unsubscribed):
            reload(name)
            for producer_name, last in (("early", 3), ("writer", end - 1)):
                producer = writer(context, name, producer_name)
                expect(producer.last_sequence_id(), last, f"last sequence id of {producer_name} on {name}")
                ids = send(producer, numbered(last - 2, last + 1), last - 2)
                expect([one.entry_id() for one in ids], [-1] * 3, f"entry ids of the repeats of {producer_name} on {name}")
                producer.close()
    expect(context.read(topic), expected, "stored messages")


def test_deduplication_survives_unload(context: Context) -> None:
    check_reload(context, context.unload)


@pytest.mark.only_geminga
def test_deduplication_survives_kill(context: Context) -> None:
    check_reload(context, lambda _: context.restart())
