"""Topic compaction."""

import random
import time
from collections.abc import Callable

import pulsar
import pytest

from harness.security import write_key
from harness.waiting import wait_until

from .context import Context, Record, drain, expect, receive, record, send

CODECS = (pulsar.CompressionType.LZ4, pulsar.CompressionType.ZLib, pulsar.CompressionType.ZSTD, pulsar.CompressionType.SNAPPY)


def records(text: str) -> list[Record]:
    """Parses `key=value` words. `key=` is a tombstone, and `=value` has no key."""
    return [Record(key, value.encode()) for key, value in (word.split("=") for word in text.split())]


def latest(log: list[Record]) -> list[Record]:
    """Returns the compacted view of a log: the last record of each key, unless that is a tombstone, in the log's order."""
    last = {one.key: index for index, one in enumerate(log)}
    return [one for index, one in enumerate(log) if last[one.key] == index and one.key and one.value]


def status(context: Context, topic: str) -> str:
    answer = context.call("GET", f"{topic}/compaction")
    assert answer["status"] != "ERROR", f"compaction failed: {answer}"
    return answer["status"]


def compact(context: Context, topic: str) -> None:
    context.call("PUT", f"{topic}/compaction")
    wait_until(lambda: status(context, topic) == "SUCCESS", "the compaction has succeeded")


def test_compaction_keeps_the_last_message_of_each_key(context: Context) -> None:
    topic, log = context.topic(), records("a=1 b=1 =keyless a=2 c=1 d=1 c= e= d= d=2")
    ids = context.publish(topic, log)
    expect(status(context, topic), "NOT_RUN", "status")
    expect(context.read(topic, compacted=True), log, "view before any compaction")
    compact(context, topic)
    view = context.read_messages(topic, compacted=True)
    expect([record(message) for message in view], records("b=1 a=2 d=2"), "compacted view")
    expect([str(message.message_id()) for message in view], [str(ids[index]) for index in (1, 3, 9)], "message ids")

    tail = records("a=3 a=4 b=")
    context.publish(topic, tail)
    expect(context.read(topic, compacted=True), records("b=1 a=2 d=2") + tail, "compacted view and later messages")
    compact(context, topic)
    expect(context.read(topic, compacted=True), records("d=2 a=4"), "view after the second compaction")
    expect(context.read(topic), log + tail, "full log")


def test_compaction_keeps_the_tombstone_that_a_reader_needs(context: Context) -> None:
    topic = context.topic()
    context.publish(topic, records("a=1 b=1 c=1 d=1 e=1"))
    compact(context, topic)
    reader = context.client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True, receiver_queue_size=1)
    expect(record(reader.read_next(30_000)), records("a=1")[0], "the first message")
    context.publish(topic, records("a= f=1"))
    compact(context, topic)
    expect([record(message) for message in drain(reader)], records("b=1 c=1 d=1 e=1 a= f=1"), "the other messages")
    context.publish(topic, records("g=1"))
    expect(record(reader.read_next(30_000)), records("g=1")[0], "the next message")
    compact(context, topic)
    reader.close()
    expect(context.read(topic, compacted=True), records("b=1 c=1 d=1 e=1 f=1 g=1"), "the next view")


def test_compaction_serves_consumers(context: Context) -> None:
    topic = context.topic()
    context.publish(topic, records("a=1 b=1 a=2 c=1 b=2"))
    compact(context, topic)
    consumer = context.subscribe(topic, is_read_compacted=True)
    view = [receive(consumer) for _ in range(3)]
    context.publish(topic, records("a=3"))
    view.append(receive(consumer))
    expect([record(message) for message in view], records("a=2 c=1 b=2 a=3"), "received messages")
    consumer.acknowledge_cumulative(view[1])
    wait_until(lambda: context.backlog(topic) == 2, "the acknowledgement has arrived")
    consumer.close()
    consumer = context.subscribe(topic, is_read_compacted=True)
    expect([record(receive(consumer)) for _ in range(2)], records("b=2 a=3"), "messages after reconnecting")


@pytest.mark.only_geminga
@pytest.mark.parametrize("by_index", [False, True])
def test_partly_compacted_batches_can_be_acknowledged(context: Context, by_index: bool) -> None:
    topic = context.topic()
    context.publish(topic, records("a=1 b=1 a=2 c=1 c=2"), batching=True)
    compact(context, topic)
    options = {"is_read_compacted": True, "batch_index_ack_enabled": by_index}
    consumer = context.subscribe(topic, **options)
    view = [receive(consumer) for _ in range(3)]
    expect(view[-1].message_id().batch_index(), consumer.get_last_message_id().batch_index(), "last batch index")
    consumer.acknowledge(view[1])
    consumer.close()
    consumer = context.subscribe(topic, **options)
    for expected in records("b=1 c=2" if by_index else "b=1 a=2 c=2"):
        expect(record(message := receive(consumer)), expected, "unacknowledged message")
        consumer.acknowledge(message)
    wait_until(lambda: context.backlog(topic) == 0, "the batch is acknowledged")


def test_compaction_serves_table_views(context: Context) -> None:
    topic = context.topic()
    context.publish(topic, records("a=1 b=1 a=2 c=1 b="))
    compact(context, topic)
    context.publish(topic, records("d=1 c="))
    table = context.client.create_table_view(topic)
    contents: dict[str, bytes] = {}
    table.for_each(contents.__setitem__)
    expect(contents, {"a": b"2", "d": b"1"}, "table")
    context.publish(topic, records("e=1"))
    wait_until(lambda: len(table) == 3, "the table has the new key")
    table.close()


def test_compaction_rewrites_batches_of_every_codec(context: Context) -> None:
    batches = [records(text) for text in ("a=1 b=1 c=1 a=2", "d=1 d=2", "=keyless b= e=1 d=3 f=1", "g=1 h=1", "f=2 i=1")]
    batches = [[Record(key, value * 200) for key, value in batch] for batch in batches]
    for codec in (pulsar.CompressionType.NONE, *CODECS):
        topic = context.topic()
        producer = context.producer(topic, batching=True, compression_type=codec)
        for batch in batches:
            send(producer, batch)
        ids = {record(message): str(message.message_id()) for message in context.read_messages(topic)}
        compact(context, topic)
        view = context.read_messages(topic, compacted=True)
        expected = latest(sum(batches, []))
        expect([record(message) for message in view], expected, f"compacted view with {codec}")
        expect([str(message.message_id()) for message in view], [ids[one] for one in expected], f"message ids with {codec}")


def test_compaction_applies_compressed_tombstones(context: Context) -> None:
    for codec in CODECS:
        topic = context.topic()
        context.publish(topic, records("a=1 b=1 a= b=2"), compression_type=codec)
        compact(context, topic)
        expect(context.read(topic, compacted=True), records("b=2"), f"compacted view with {codec}")


def test_compaction_handles_encrypted_messages(context: Context) -> None:
    private, public = str(context.directory / "rsa.key"), str(context.directory / "rsa.pub")
    write_key(context.directory, "rsa")
    keys, log = pulsar.CryptoKeyReader(public, private), records("a=1 b=1 a=2")
    # The broker cannot read the keys inside an encrypted batch, so it keeps the whole batch.
    for batching, expected in ((False, latest(log)), (True, log)):
        topic = context.topic()
        context.publish(topic, log, batching=batching, encryption_key="key", crypto_key_reader=keys)
        compact(context, topic)
        expect(context.read(topic, compacted=True, crypto_key_reader=keys), expected, f"compacted view, batching {batching}")


def test_compaction_supports_seek(context: Context) -> None:
    topic, log = context.topic(), records("a=1 b=1 c=1 a=2 d=1 c=2")
    ids = context.publish(topic, log)
    compact(context, topic)
    consumer = context.subscribe(topic, is_read_compacted=True, start_message_id_inclusive=True)
    # Message 2 is not in the compacted view.
    for index, expected in ((4, "d=1 c=2"), (2, "a=2 d=1 c=2"), (0, "b=1 a=2 d=1 c=2")):
        consumer.seek(ids[index])
        expect([record(receive(consumer)) for _ in expected.split()], records(expected), f"messages after a seek to {index}")
    consumer.seek(1)
    expect([record(receive(consumer)) for _ in range(4)], latest(log), "messages after a seek to a time before the first")


def test_compaction_reports_the_last_message_that_is_left(context: Context) -> None:
    for text, batching in (("a=1 b=1 b=", False), ("a=1 a=", False), ("a=1 =keyless", False), ("a=1 b=1 c=1 c=", True)):
        topic = context.topic()
        context.publish(topic, records(text), batching=batching)
        compact(context, topic)
        expect(context.read(topic, compacted=True), latest(records(text)), f"compacted view of {text}")


def test_compaction_starts_at_the_threshold(context: Context) -> None:
    context.set_policy("compactionThreshold", 10_000, method="PUT")
    topic = context.topic()
    log = [Record(f"key-{number % 5}", str(number).encode() * 500) for number in range(40)]
    # One batch, so that a compaction covers all messages or none.
    context.publish(topic, log, batching=True)
    wait_until(lambda: status(context, topic) == "SUCCESS", "a compaction has run")
    expect(context.read(topic, compacted=True), latest(log), "compacted view")


def check_trimmed(context: Context, reload: Callable[[str], None]) -> None:
    topic = context.topic()
    log = [Record(f"key-{number % 700}", str(number).encode()) for number in range(1200)] + records("key-1=")
    first_ledger = context.publish(topic, log)[0].ledger_id()
    compact(context, topic)
    reload(topic)
    context.call("DELETE", f"{topic}/subscription/keep")
    tail = records("key-2=new")
    context.publish(topic, tail)

    def trimmed() -> bool:
        context.call("POST", f"{topic}/trim")
        return all(ledger["ledgerId"] != first_ledger for ledger in context.call("GET", f"{topic}/internalStats")["ledgers"])

    wait_until(trimmed, "the first ledger is trimmed")
    expect(context.read(topic, compacted=True), latest(log) + tail, "compacted view after trimming")
    reload(topic)
    reader = context.client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True)
    expect([record(message) for message in drain(reader)], latest(log) + tail, "compacted view after reloading")
    reader.close()
    compact(context, topic)
    expect(context.read(topic, compacted=True), latest(log + tail), "view after the second compaction")


def test_compaction_survives_trimming_and_unload(context: Context) -> None:
    check_trimmed(context, context.unload)


@pytest.mark.only_geminga
def test_compaction_survives_trimming_and_kill(context: Context) -> None:
    check_trimmed(context, lambda _: context.restart())


@pytest.mark.only_geminga
def test_compaction_loses_nothing_when_killed(context: Context, seed: int, long: bool) -> None:
    dice, interrupted, kills = random.Random(seed), 0, 100 if long else 3
    log: list[Record] = []

    def publish() -> None:
        values = [b"" if dice.random() < 0.1 else dice.randbytes(200) for _ in range(2000)]
        added = [Record(f"key-{dice.randrange(2500)}", value) for value in values]
        context.publish(topic, added, batching=True, batching_max_messages=5, compression_type=dice.choice(CODECS))
        log.extend(added)

    for kill in range(kills):
        # A new topic now and then keeps the time of a round constant.
        if kill % 5 == 0:
            topic = context.topic()
            log.clear()
            publish()
            begun = time.monotonic()
            compact(context, topic)
            duration, view = time.monotonic() - begun, latest(log)
        published = len(log)
        publish()
        before = view + log[published:]
        context.call("PUT", f"{topic}/compaction")
        # The measured duration includes the polling, so short waits are more likely to interrupt the compaction.
        time.sleep(duration * dice.random() ** 2)
        context.restart()
        view = context.read(topic, compacted=True)
        assert view in (before, latest(log)), (
            f"after kill {kill}, the view of {len(view)} messages is neither the old nor the new"
        )
        interrupted += view == before
        if kill % 5 == 4 or kill == kills - 1:
            # A broker may skip a compaction if nothing is new.
            log.extend(records("last=1"))
            context.publish(topic, log[-1:])
            compact(context, topic)
            assert context.read(topic, compacted=True) == latest(log), f"wrong view after kill {kill} and another compaction"
            assert context.read(topic) == log, f"the full log has changed after kill {kill}"
    print(f"figure: {kills} kills, of which {interrupted} interrupted a compaction", flush=True)
