"""The object store alone restores what readers saw."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pulsar
import pytest
from confluent_kafka.admin import OffsetSpec
from pulsar import schema

from e2e.kafka.clients import NOW_MS, Kafka, numbered, pulsar_read, send
from e2e.topics.context import Context, Record
from harness.names import TOPICS
from harness.waiting import TIMEOUT_S, wait_until

from .tiered import Tiered, objects


@pytest.fixture
def tiered(binary: str, tmp_path: Path) -> Iterator[Tiered]:
    tiered = Tiered(binary, tmp_path, ledger_entries=2)
    with tiered.server:
        yield tiered


@pytest.fixture
def context(tiered: Tiered) -> Iterator[Context]:
    server = tiered.server
    with closing(Context(server.url, server.http, "public/tiered", server.root, server)) as context:
        yield context


def partition(topic: str) -> str:
    return f"persistent://public/default/{topic}-partition-0"


def test_aborted_messages_stay_hidden(tiered: Tiered) -> None:
    server = tiered.server
    with Kafka(server.address) as kafka:
        topic, producer = kafka.topic(), kafka.transactional(batch_num_messages=1)
        for first, end in enumerate([producer.commit_transaction, producer.abort_transaction, producer.commit_transaction]):
            producer.begin_transaction()
            send(producer, topic, numbered(3, 3 * first))
            end(TIMEOUT_S)
        producer.begin_transaction()
        send(producer, topic, numbered(5, 9))
        tiered.start_offload(partition(topic))
        wait_until(
            lambda: "open transaction" in str(server.rest("GET", f"{TOPICS}/{topic}-partition-0/stats")), "the upload waits"
        )
        producer.abort_transaction(TIMEOUT_S)
        assert tiered.offload_error(partition(topic)) == ""
    tiered.lose_all_but_the_stores()
    for _ in range(2):
        server.restart()
        with Kafka(server.address) as kafka:
            assert kafka.read(topic) == pulsar_read(server.url, topic) == numbered(3) + numbered(3, 6)
            assert kafka.read(topic, isolation_level="read_uncommitted") == numbered(14)


def test_a_search_by_record_time_is_exact_in_a_merged_and_in_a_rebuilt_index(tiered: Tiered, seed: int) -> None:
    rng, server = random.Random(seed), tiered.server
    times = [NOW_MS - 10**9 + 10 * n + rng.randrange(35) for n in range(600)]
    times[rng.randrange(400)] = 1
    times[rng.randrange(400, 450)] = NOW_MS

    def check() -> None:
        server.restart()
        with Kafka(server.address) as kafka:
            for wanted in [*rng.sample(times, 60), 1, NOW_MS + 1]:
                expected = next((offset for offset, time in enumerate(times) if time >= wanted), -1)
                assert kafka.offset(topic, OffsetSpec.for_timestamp(wanted)) == expected
            assert kafka.offset(topic, OffsetSpec.max_timestamp()) == times.index(NOW_MS)

    with Kafka(server.address) as kafka:
        topic = kafka.topic()
        kafka.write(
            topic, [it._replace(timestamp=time) for it, time in zip(numbered(600), times, strict=True)], batch_num_messages=1
        )
    tiered.config.write_text(tiered.config.read_text() + 'compound_below = "1MiB"\n')
    check()
    tiered.offload(partition(topic))
    tiered.lose_all_but_the_stores()
    check()


class Order(schema.Record):
    number = schema.Integer()


def test_schemas_keep_their_versions(tiered: Tiered, context: Context) -> None:
    topic = context.topic()
    schemas = f"schemas/{topic.split('://')[1]}/schemas"
    context.set_policy("schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE", "PUT")
    for kind, value in [(schema.StringSchema(), "first"), (schema.JsonSchema(Order), Order(number=2))]:
        with closing(context.producer(topic, schema=kind)) as producer:
            producer.send(value)
        tiered.offload(topic)
    before = context.call("GET", schemas)
    assert len(before["getSchemaResponses"]) == 2

    for copy in tiered.root.glob(f"default/**/{2**64 - 2}-*"):
        copy.unlink(missing_ok=True)
    assert "schemas; a rebuild would need it" in tiered.storage("fsck", exit_code=3)
    context.restart()
    tiered.offload(topic)

    tiered.lose_all_but_the_stores()
    context.restart()
    assert context.call("GET", schemas) == before
    tiered.wait_for_copies(topic)
    context.call("DELETE", f"{topic}?force=true")
    wait_until(lambda: not objects(tiered.root / "default"), "the deleted topic has no objects")


def compact(context: Context, topic: str) -> None:
    context.call("PUT", f"{topic}/compaction")
    wait_until(lambda: context.call("GET", f"{topic}/compaction")["status"] == "SUCCESS", "the compaction has succeeded")


def test_a_view_of_many_ledgers_is_restored_with_its_message_ids(tiered: Tiered, context: Context) -> None:
    topic, log = context.topic(), [Record(str(number), b"value") for number in range(71)]
    ids = context.publish(topic, log)
    assert len({one.ledger_id() for one in ids}) > 32
    compact(context, topic)
    tiered.offload(topic, close_ledger=False)
    context.call("DELETE", f"{topic}/subscription/keep")
    # The trim can interrupt the upload of an archive node, which then stays until its deadline.
    wait_until(
        lambda: sum(not name.startswith(f"{2**64 - 1}-") for name in objects(tiered.root / "default")) == 1,
        "only the view is left",
    )
    tiered.lose_all_but_the_stores()
    context.restart()
    reader = context.client.create_reader(topic, ids[30], is_read_compacted=True)
    assert str(reader.read_next(TIMEOUT_S * 1000).message_id()) == str(ids[31])
    assert context.read(topic, compacted=True) == log


@pytest.mark.parametrize("keeps_log", [False, True])
def test_a_compacted_view_keeps_keys_that_no_offloaded_ledger_has(tiered: Tiered, context: Context, keeps_log: bool) -> None:
    topic = context.topic()
    log = [Record(key, b"%d" % number * 100_000) for number, key in enumerate("abcadbe")]
    for records in (log[:4], log[4:]):
        context.publish(topic, records)
        compact(context, topic)
        tiered.offload(topic, close_ledger=False)
    if not keeps_log:
        context.call("DELETE", f"{topic}/subscription/keep")
        wait_until(lambda: len(objects(tiered.root / "default")) == 1, "only the view is left")
    tiered.lose_all_but_the_stores()
    context.restart()
    assert context.read(topic, compacted=True) == log[2:]
    assert context.read(topic) == (log[:6] if keeps_log else [])

    reader = context.client.create_reader(topic, pulsar.MessageId.latest)
    context.publish(topic, [new := Record("c", b"new")])
    assert reader.read_next(TIMEOUT_S * 1000).data() == new.value
    tiered.wait_for_copies(topic)
    context.restart()
    assert context.read(topic, compacted=True) == [*log[2:], new]
    compact(context, topic)
    assert context.read(topic, compacted=True) == [*log[3:], new]
    tiered.wait_for_copies(topic)
    context.call("DELETE", f"{topic}?force=true")
    wait_until(lambda: not objects(tiered.root / "default"), "the deleted topic has no objects")
