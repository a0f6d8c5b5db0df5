"""Produce, fetch, offsets, deletion of records and compaction."""

import time

import pytest
from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, TopicPartition
from confluent_kafka.admin import OffsetSpec

from harness.names import TOPICS
from harness.server import Server

from . import wire
from .clients import NOW_MS, Kafka, Record, numbered, poll, receive, refused, result, wait_until


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_compression(kafka: Kafka, codec: str) -> None:
    unusual = [
        Record(None, None),
        Record(b"", b""),
        Record(b"\xff\0", bytes(200_000), (("a", b"1"), ("a", b"\xff"), ("b", None))),
    ]
    topic, records = kafka.topic(), numbered(250) + unusual
    assert kafka.write(topic, records, compression_type=codec, batch_num_messages=10) == list(range(len(records)))
    assert kafka.log(topic) == dict(enumerate(records))
    # The start is inside a batch, and the limit is below the size of a batch.
    assert kafka.read(topic, start=125, max_partition_fetch_bytes=100) == records[125:]


@pytest.mark.parametrize("acks", [0, 1])
def test_a_record_wakes_a_waiting_fetch(kafka: Kafka, acks: int) -> None:
    topic = kafka.topic()
    kafka.write(topic, numbered(1))
    consumer = kafka.consumer(fetch_wait_max_ms=200_000, socket_timeout_ms=300_000)
    consumer.assign([TopicPartition(topic, 0, 0)])
    assert receive(consumer, 1) == numbered(1)
    kafka.write(topic, numbered(3, 1), acks=acks)
    assert receive(consumer, 3) == numbered(3, 1)


@pytest.mark.parametrize("base", [NOW_MS, 1_000_000], ids=["recent", "old"])
@pytest.mark.parametrize("ordered", [True, False], ids=["ordered", "unordered"])
def test_offsets_by_time(kafka: Kafka, base: int, ordered: bool) -> None:
    topic = kafka.topic(retention_ms=-1)
    assert kafka.offset(topic, OffsetSpec.for_timestamp(base)) == -1
    times = [base + 10 * n + (0 if ordered else n * 7919 % 401) for n in range(100)]
    kafka.write(topic, [Record(None, bytes(100), (), at) for at in times], batch_num_messages=3, compression_type="lz4")
    for wanted in [1, *times[::9], *range(base + 5, base + 1500, 110), max(times), max(times) + 1]:
        first = next((offset for offset, at in enumerate(times) if at >= wanted), -1)
        assert kafka.offset(topic, OffsetSpec.for_timestamp(wanted)) == first, wanted
    assert kafka.offset(topic, OffsetSpec.max_timestamp()) == times.index(max(times))


def test_log_append_time(kafka: Kafka) -> None:
    topic, before = kafka.topic(message_timestamp_type="LogAppendTime"), time.time()
    kafka.write(topic, [Record(None, b"old", (), 1000)])
    consumer = kafka.consumer()
    consumer.assign([TopicPartition(topic, 0, 0)])
    kind, timestamp = poll(consumer).timestamp()
    assert kind == TIMESTAMP_LOG_APPEND_TIME and before - 1 <= timestamp / 1000 <= time.time() + 1
    assert kafka.offset(topic, OffsetSpec.for_timestamp(2000)) == 0


def test_idempotent_producer(kafka: Kafka) -> None:
    topic = kafka.topic()
    with wire.Connection(kafka.address) as connection:
        producer = connection.new_producer_id()

        def produce(epoch: int, sequence: int) -> tuple[int, int]:
            return connection.produce(topic, wire.batch(numbered(2, sequence), producer, epoch, sequence))

        # The last five batches are repeated.
        for sequence in [*range(0, 24, 2), *range(14, 24, 2)]:
            assert produce(0, sequence) == (0, sequence)
        assert produce(0, 26)[0] == wire.OUT_OF_ORDER_SEQUENCE_NUMBER
        assert produce(1, 0) == (0, 24)
        assert produce(0, 24)[0] == wire.INVALID_PRODUCER_EPOCH
    assert kafka.read(topic) == numbered(24) + numbered(2)


def test_delete_records(kafka: Kafka) -> None:
    topic, records = kafka.topic(), numbered(100)
    kafka.write(topic, records, batch_num_messages=4)

    def delete_before(offset: int) -> int:
        return int(result(kafka.admin.delete_records([TopicPartition(topic, 0, offset)])).low_watermark)

    assert (delete_before(50), delete_before(10)) == (50, 50)
    assert kafka.offset(topic, OffsetSpec.earliest()) == kafka.offset(topic, OffsetSpec.for_timestamp(1)) == 50
    assert kafka.read(topic) == records[50:]
    for start in (49, 101):
        with refused("_AUTO_OFFSET_RESET"):
            kafka.read(topic, start=start)
    with refused("OFFSET_OUT_OF_RANGE"):
        delete_before(101)
    assert delete_before(-1) == 100
    assert kafka.read(topic) == []
    assert kafka.write(topic, numbered(1)) == [100]


def test_a_compacted_topic_requires_keys(kafka: Kafka) -> None:
    topic = kafka.topic(cleanup_policy="compact")
    with refused("INVALID_RECORD"):
        kafka.write(topic, [Record(None, b"value")])


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_compaction_keeps_offsets_and_recent_tombstones(server: Server, kafka: Kafka, codec: str) -> None:
    topic = kafka.topic(cleanup_policy="compact")
    path = f"{TOPICS}/{topic}-partition-0"
    records = [record._replace(key=b"\xff%d" % (n % 7)) if n % 13 else record for n, record in enumerate(numbered(100))]
    records += [Record(b"\xff1", None), Record(b"\xff2", b""), Record(b"", b"an empty key")]
    kafka.write(topic, records, batch_num_messages=5, compression_type=codec)
    server.rest("PUT", f"{path}/compaction")
    wait_until(lambda: server.rest("GET", f"{path}/compaction")["status"] == "SUCCESS", "the compaction has succeeded")
    view = {offset: records[offset] for offset in {record.key: n for n, record in enumerate(records)}.values()}
    assert kafka.log(topic) == view
    kafka.write(topic, numbered(1))
    view[len(records)] = numbered(1)[0]
    server.rest("PUT", f"{path}/unload")
    assert kafka.log(topic) == view
    assert kafka.log(topic, start=41) == {offset: record for offset, record in view.items() if offset >= 41}


@pytest.mark.usefixtures("server")
def test_compaction_starts_by_itself(kafka: Kafka) -> None:
    topic = kafka.topic(cleanup_policy="compact", segment_bytes=1 << 20, delete_retention_ms=1)
    records = [Record(b"first", b"kept"), *(Record(b"key", bytes([n]) * 50_000) for n in range(50))]
    kafka.write(topic, records, batch_num_messages=1)
    wait_until(lambda: 1 not in kafka.log(topic), "the topic is compacted")
    log = kafka.log(topic)
    assert (log[0], log[50]) == (records[0], records[50])
