"""Which messages become rows."""

import random
from datetime import datetime, timedelta, timezone

import pulsar
import pytest

from e2e.kafka.clients import NOW_MS, Kafka, Record, numbered, pulsar_client, send
from e2e.mixed import test_all_pairs
from harness.names import NAMESPACE, TOPICS, payloads
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

from .table import Table

pytestmark = pytest.mark.slow(1)
EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


def test_messages_of_all_protocols(server: Server) -> None:
    topic, protocols = test_all_pairs.TOPIC, test_all_pairs.PROTOCOLS
    server.rest("PUT", f"{TOPICS}/{topic}/partitions", 1)
    table = Table.of(server, f"{NAMESPACE}/{topic}")
    table.enable()
    with test_all_pairs.Clients(server.address_of) as clients:
        for protocol in protocols:
            clients.write(protocol)
        records = clients.kafka.read(topic)
    rows = table.copied(len(protocols))
    assert [row["value"] for row in rows] == [test_all_pairs.body_of(protocol) for protocol in protocols]
    for row, record in zip(rows, records, strict=True):
        assert (row["_key"], tuple((header["key"], header["value"]) for header in row["_headers"])) == (
            record.key,
            record.headers,
        )


def test_offloaded_history_and_new_messages_of_all_partitions(server: Server, namespace: str, kafka: Kafka) -> None:
    table = Table.of(server, f"{namespace}/{kafka.topic(3, retention_ms=-1)}")
    headers = (("twice", b"1"), ("twice", b"2"), ("null", None))
    records = [Record(b"%d" % number, b"", headers, NOW_MS - number) for number in range(60)]
    for partition in range(3):
        kafka.write(table.topic, records[:50], partition, batch_num_messages=2, compression_type="zstd")
    first = f"persistent/{table.name}-partition-0"
    newest = server.rest("GET", f"{first}/internalStats")["ledgers"][-1]["ledgerId"]
    server.rest("PUT", f"{first}/offload", {"ledgerId": newest, "entryId": 0, "partitionIndex": -1})
    wait_until(lambda: server.rest("GET", f"{first}/offload")["status"] == "SUCCESS", "the ledgers are offloaded")
    table.enable()
    table.copied(150)
    table.call("POST", "partitions", 4)
    for partition in range(4):
        kafka.write(table.topic, records[50 * (partition < 3) :], partition)
    rows = table.copied(240)
    assert [(row["_topic_partition"], row["_offset"]) for row in rows] == [(p, offset) for p in range(4) for offset in range(60)]
    for row, record in zip(rows, records * 4, strict=True):
        found = tuple((header["key"], header["value"]) for header in row["_headers"])
        assert Record(row["_key"], row["value"], found, (row["_event_time"] - EPOCH) // timedelta(milliseconds=1)) == record
        assert not row["_tombstone"] and row["_publish_time"] >= row["_event_time"]


def test_only_committed_messages(server: Server, kafka: Kafka, table: Table) -> None:
    producer = kafka.transactional()
    aborted, committed, pending = numbered(3), numbered(3, 3), numbered(3, 6)
    for records, end in ((aborted, producer.abort_transaction), (committed, producer.commit_transaction)):
        producer.begin_transaction()
        send(producer, table.topic, records)
        end(TIMEOUT_S)
    producer.begin_transaction()
    send(producer, table.topic, pending)
    table.enable()
    assert [row["value"] for row in table.copied(3)] == [record.value for record in committed]
    producer.commit_transaction(TIMEOUT_S)
    assert {row["_offset"]: row["value"] for row in table.copied(6)} == {
        offset: record.value for offset, record in kafka.log(table.topic).items()
    }
    assert table.wait_for(lambda status: not status["lagMessages"], "nothing waits")["missedMessages"] == 0


def test_chunked_batched_and_delayed_messages(server: Server, table: Table, seed: int) -> None:
    large = random.Random(seed).randbytes(5 << 19)
    with pulsar_client(server.url) as client:
        client.create_producer(table.name, chunking_enabled=True, compression_type=pulsar.CompressionType.LZ4).send(large)
        producer = client.create_producer(table.name, batching_enabled=True)
        for payload in payloads(5):
            producer.send_async(payload, None)
        producer.flush()
        producer.send(b"later", deliver_after=timedelta(hours=1))
    table.enable()
    assert [row["value"] for row in table.copied(7)] == [large, *payloads(5), b"later"]


def test_an_entry_that_unpacks_to_several_batches(kafka: Kafka, table: Table) -> None:
    records = [Record(None, bytes([number]) * 900_000, (), NOW_MS) for number in range(50)]
    kafka.write(table.topic, records, compression_type="zstd", batch_size=60 << 20, message_max_bytes=60 << 20, linger_ms=1000)
    table.enable()
    assert [row["value"] for row in table.copied(50)] == [record.value for record in records]


def test_a_compacted_topic_starts_with_its_latest_values(server: Server, namespace: str, kafka: Kafka) -> None:
    table = Table.of(server, f"{namespace}/{kafka.topic(cleanup_policy='compact')}")
    kafka.write(table.topic, [Record(b"%d" % (n % 2), b"%d" % n, (), NOW_MS) for n in range(40)], batch_num_messages=1)
    partition = f"persistent/{table.name}-partition-0"
    server.rest("PUT", f"{partition}/compaction")
    wait_until(lambda: server.rest("GET", f"{partition}/compaction")["status"] == "SUCCESS", "the topic is compacted")
    table.enable()
    table.wait_for(lambda status: status["rows"] and not status["lagMessages"], "nothing waits")
    found = {row["_offset"]: row["value"] for row in table.rows()}
    assert {38, 39} <= set(found) and all(value == b"%d" % offset for offset, value in found.items())
    assert table.status()["missedMessages"] == 0


def test_the_table_keeps_messages_of_a_topic_without_retention(server: Server, namespace: str) -> None:
    server.rest("POST", f"namespaces/{namespace}/table", {"commitIntervalSeconds": 5})
    table, unused = (Table.of(server, f"{namespace}/{name}") for name in ("orders", "unused"))
    with pulsar_client(server.url) as client:
        client.create_producer(unused.name)
        producer = client.create_producer(table.name)
        for payload in payloads(50):
            producer.send(payload)
    table.call("POST", "trim")
    assert [row["value"] for row in table.copied(50)] == payloads(50)
    wait_until(
        lambda: table.call("POST", "trim") or len(table.call("GET", "internalStats")["ledgers"]) <= 1, "the topic is trimmed"
    )
    assert unused.status()["location"] is None
