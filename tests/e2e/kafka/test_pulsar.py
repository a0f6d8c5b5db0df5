"""Kafka and Pulsar clients on the same topics."""

import base64

import pulsar
from confluent_kafka.admin import OffsetSpec

from harness.names import TOPICS
from harness.rest import metric
from harness.server import Server

from . import wire
from .clients import (
    TIMEOUT_S,
    Kafka,
    Record,
    numbered,
    pulsar_client,
    pulsar_read,
    pulsar_write,
    send,
    unique,
    wait_until,
)


def ahead(count: int, first: int = 0) -> list[Record]:
    """Returns records of the next day. ListOffsets finds Pulsar's messages by publish time, which must not match first."""
    return [record._replace(timestamp=record.timestamp + 86_400_000) for record in numbered(count, first)]


def write_every_format(server: Server, kafka: Kafka, topic: str) -> list[Record]:
    codecs = {"none": "NONE", "gzip": "ZLib", "snappy": "SNAPPY", "lz4": "LZ4", "zstd": "ZSTD"}
    for number, (kafka_codec, pulsar_codec) in enumerate(codecs.items()):
        first, compression = 30 * number, getattr(pulsar.CompressionType, pulsar_codec)
        kafka.write(topic, ahead(10, first), compression_type=kafka_codec, batch_num_messages=9)
        pulsar_write(server.url, topic, ahead(8, first + 10), compression_type=compression, batching_enabled=True)
        pulsar_write(server.url, topic, ahead(2, first + 18), compression_type=compression)
        # Unlike librdkafka, kafka-python frames Snappy as the Java client does.
        with wire.Connection(kafka.address) as connection:
            assert connection.produce(topic, wire.batch(ahead(10, first + 20), codec=number)) == (0, first + 20)
    return ahead(30 * len(codecs))


def assert_both_read(server: Server, kafka: Kafka, topic: str, records: list[Record]) -> None:
    assert kafka.log(topic) == dict(enumerate(records))
    assert kafka.read(topic, start=73) == records[73:]
    assert pulsar_read(server.url, topic) == records
    for offset in (5, 65, 125):
        assert kafka.offset(topic, OffsetSpec.for_timestamp(records[offset].timestamp)) == offset


def test_each_protocol_reads_the_other(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic()
    assert_both_read(server, kafka, topic, write_every_format(server, kafka, topic))


def test_key_shared_gives_each_key_to_one_consumer(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic(partitions=32)
    received: dict[str, list[tuple[str, int]]] = {"a": [], "b": []}
    with pulsar_client(server.url) as client:
        for name, found in received.items():
            listener = lambda _, message, found=found: found.append((message.partition_key(), int(message.data())))  # noqa: E731
            client.subscribe(topic, "s", pulsar.ConsumerType.KeyShared, consumer_name=name, message_listener=listener)
        producer = kafka.producer(batch_num_messages=7)
        for number in range(1000):
            producer.produce(topic, b"%d" % number, key=b"key-%d" % (number % 100))
            if number % 333 == 0:
                producer.flush(TIMEOUT_S)  # Also makes batches of one record.
        producer.flush(TIMEOUT_S)
        wait_until(lambda: sum(map(len, received.values())) == 1000, "all records have arrived")
        # Check before the client closes: the consumer that closes last gets the other's unacknowledged records.
        for key in range(100):
            shares = [[number for name, number in found if name == f"key-{key}"] for found in received.values()]
            assert sorted(shares) == [[], list(range(key, 1000, 100))]
        assert all(received.values()), "the partitions are spread over the consumers"


def test_each_protocol_reads_offloaded_ledgers(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic()
    path, records = f"{TOPICS}/{topic}-partition-0", write_every_format(server, kafka, topic)
    server.rest("PUT", f"{path}/unload")
    server.rest("POST", f"{TOPICS}/{topic}/offloadPolicies", {"managedLedgerOffloadedReadPriority": "TIERED_STORAGE_FIRST"})
    last = server.rest("GET", f"{path}/internalStats")["ledgers"][-1]["ledgerId"]
    server.rest("PUT", f"{path}/offload", {"ledgerId": last + 1, "entryId": 0})
    wait_until(lambda: server.rest("GET", f"{path}/offload")["status"] == "SUCCESS", "the offload has succeeded")

    def reads_from_the_bucket() -> bool:
        server.rest("PUT", f"{path}/unload")
        assert_both_read(server, kafka, topic, records)
        if sum(metric(server.http, "brk_ledgeroffloader_read_bytes_total")) > 0:
            return True
        # The counter restarts with each load, but an earlier load may have filled the cache of objects.
        server.restart()
        return False

    wait_until(reads_from_the_bucket, "reads use the bucket")


def test_binary_keys_and_headers_become_text(server: Server, kafka: Kafka) -> None:
    topic, binary = kafka.topic(), b"\xff\0"
    kafka.write(topic, [Record(binary, b"value", (("a", b"1"), ("a", b"2"), ("b", binary))), Record(None, None)])
    text = base64.b64encode(binary)
    assert pulsar_read(server.url, topic) == [Record(text, b"value", (("a", b"2"), ("b.b64", text))), Record(None, b"")]


def test_a_subscription_on_a_plain_topic_gets_committed_records(server: Server, kafka: Kafka) -> None:
    topic, producer = unique("plain"), kafka.transactional()
    with pulsar_client(server.url) as client:
        consumer = client.subscribe(topic, "shared", pulsar.ConsumerType.Shared)
        wait_until(lambda: kafka.topics().get(topic) == 1, "the topic is listed with one partition")
        for first, end in [(100, producer.abort_transaction), (0, producer.commit_transaction)]:
            producer.begin_transaction()
            send(producer, topic, numbered(5, first))
            end(TIMEOUT_S)
        for record in numbered(5):
            message = consumer.receive(TIMEOUT_S * 1000)
            assert message.data() == record.value
            consumer.acknowledge(message)
        stats = f"{TOPICS}/{topic}/stats"
        wait_until(lambda: server.rest("GET", stats)["subscriptions"]["shared"]["msgBacklog"] == 0, "the backlog is empty")
