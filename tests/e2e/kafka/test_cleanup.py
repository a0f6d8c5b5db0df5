"""Retention and compaction act when the topic's configs say, and never otherwise."""

import os
import time

import pulsar
import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec

from harness.names import TOPICS
from harness.server import Server

from .clients import Kafka, Record, commit, numbered, pulsar_client, pulsar_read, pulsar_write, sasl_plain, unique, wait_until
from .test_admin import WEEK_MS, alter, config
from .wire import Connection

OFFSET_OUT_OF_RANGE = 1


def records(text: str, age_s: float = 0) -> list[Record]:
    """Parses `key=value` words. `key=` is a tombstone. The broker believes an age of up to 30 s."""
    now_ms = int((time.time() - age_s) * 1000)
    return [Record(key, value or None, (), now_ms) for key, value in (word.split(b"=") for word in text.encode().split())]


def contents(kafka: Kafka, topic: str) -> str:
    return b" ".join(b"%s=%s" % (one.key or b"", one.value or b"") for one in kafka.read(topic) if one.key != b"roll").decode()


def await_contents(kafka: Kafka, topic: str, expected: str) -> None:
    def is_compacted() -> bool:
        # Kafka closes a segment only when it appends.
        kafka.write(topic, records("roll=1"))
        return contents(kafka, topic) == expected

    wait_until(is_compacted, f"the topic holds {expected}")


def earliest(kafka: Kafka, topic: str) -> int:
    return kafka.offset(topic, OffsetSpec.earliest())


def listed(server: Server, topic: str, figure: str) -> int:
    (summary,) = server.rest("GET", f"namespaces/public/default/topicList?search={topic}")["topics"]
    return int((summary["activity"] or {}).get(figure, 0))


def test_topics_of_other_protocols_keep_records_once_kafka_clients_use_them(server: Server, kafka: Kafka) -> None:
    written, read, unused = unique("written"), unique("read"), unique("unused")
    server.rest("PUT", f"{TOPICS}/{written}")
    kafka.write(written, numbered(10))
    for topic in (read, unused):
        server.rest("PUT", f"{TOPICS}/{topic}/partitions", 1)
        pulsar_write(server.url, topic, numbered(10))
        assert earliest(kafka, topic) == 0
    assert kafka.read(read) == numbered(10)
    server.restart()
    wait_until(lambda: [earliest(kafka, topic) for topic in (written, read, unused)][-1] == 10, "the unused topic is trimmed")
    for topic in (written, read):
        assert (kafka.read(topic), config(kafka, topic, "retention.ms")) == (numbered(10), str(WEEK_MS))
        assert server.rest("GET", f"{TOPICS}/{topic}/retention?applied=true")["retentionTimeInMinutes"] == WEEK_MS // 60_000


def test_records_outlive_the_retention_policy_of_their_namespace(server: Server) -> None:
    namespace = f"public/{unique('namespace')}"
    server.rest("PUT", f"namespaces/{namespace}")
    policy = f"namespaces/{namespace}/retention"
    server.rest("POST", policy, {"retentionTimeInMinutes": 60, "retentionSizeInMB": -1})
    with Kafka(server.address, **sasl_plain(namespace)) as kafka:
        topic = kafka.topic()
        kafka.write(topic, numbered(10))
        server.rest("DELETE", policy)
        server.restart()
        assert (config(kafka, topic, "retention.ms"), kafka.read(topic)) == (str(WEEK_MS), numbered(10))


def test_limits_without_a_config_follow_the_namespace(server: Server) -> None:
    namespace = server.create_tenant(unique("tenant"))

    def retention(minutes: int, size: int) -> dict[str, int]:
        return {"retentionTimeInMinutes": minutes, "retentionSizeInMB": size}

    with Kafka(server.address, **sasl_plain(namespace)) as kafka:
        plain, timed, own, adopted = kafka.topic(), kafka.topic(retention_ms=120_000), kafka.topic(), unique("adopted")
        server.rest("PUT", f"persistent/{namespace}/{adopted}")
        server.rest("POST", f"persistent/{namespace}/{own}/retention", retention(10_080, -1))
        expected = {plain: (60, 1), adopted: (60, 1), timed: (2, 1), own: (10_080, -1)}
        for topic in expected:
            kafka.write(topic, [Record(None, bytes(600_000))] * 3, batch_num_messages=1)
            alter(kafka, topic, "flush.ms", "5")
        server.rest("POST", f"namespaces/{namespace}/retention", retention(60, 1))
        for topic, (minutes, size) in expected.items():
            assert server.rest("GET", f"persistent/{namespace}/{topic}/retention?applied=true") == retention(minutes, size)
            assert config(kafka, topic, "retention.ms") == str(minutes * 60_000)
            assert config(kafka, topic, "retention.bytes") == str(max(size << 20, -1))
        wait_until(lambda: [earliest(kafka, topic) for topic in expected] == [1, 1, 1, 0], "the size limit applies")


def test_the_backlog_of_a_group_omits_expired_records(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic(retention_ms=19_000)
    kafka.write(topic, records("a=1 b=1 c=1", 20))
    kafka.write(topic, records("d=1", -25))
    commit(kafka.consumer(unique("group")), TopicPartition(topic, 0, 1))
    assert wait_until(lambda: listed(server, topic, "backlogMessages"), "the group is listed") == 1


def test_the_original_records_of_a_compacted_topic_stay_for_its_retention(server: Server, kafka: Kafka) -> None:
    kept, trimmed = topics = [
        kafka.topic(cleanup_policy="compact,delete", retention_ms=time_ms, delete_retention_ms=0, max_compaction_lag_ms=1)
        for time_ms in (WEEK_MS, -1)
    ]
    for topic in topics:
        kafka.write(topic, records("a=1 a=2"))
    wait_until(lambda: [contents(kafka, topic) for topic in topics] == ["a=2"] * 2, "the topics are compacted")
    server.restart()
    wait_until(lambda: not [pulsar_read(server.url, topic) for topic in (kept, trimmed)][1], "the second log is trimmed")
    assert [one.value for one in pulsar_read(server.url, kept)] == [b"1", b"2"]


def test_expired_records_are_hidden_from_every_first_reader_and_never_return(server: Server, kafka: Kafka) -> None:
    topics = [kafka.topic(retention_ms=19_000) for _ in range(5)]
    checks = [
        lambda topic: earliest(kafka, topic) == 2,
        lambda topic: kafka.offset(topic, OffsetSpec.for_timestamp(1)) == 2,
        lambda topic: [one.key for one in pulsar_read(server.url, topic)] == [b"c"],
        lambda topic: server.rest("GET", f"{TOPICS}/{topic}-partition-0/messageid/1")["entryId"] > 0,
        lambda topic: OFFSET_OUT_OF_RANGE in [kafka.enter_context(Connection(kafka.address)).fetch_error(topic) for _ in "12"],
    ]
    for topic, check in zip(topics, checks, strict=True):
        kafka.write(topic, records("a=1 b=1", 20))
        kafka.write(topic, records("c=1", -25))
        assert check(topic)
    server.restart()
    for topic in topics:
        alter(kafka, topic, "retention.ms", "-1")
        assert (earliest(kafka, topic), contents(kafka, topic)) == (2, "c=1")


def test_purged_records_stay_away(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic()
    kafka.write(topic, records("a=1 b=1", 5))
    alter(kafka, topic, "retention.ms", "1000")
    assert kafka.offset(topic, OffsetSpec.latest()) == 2
    alter(kafka, topic, "retention.ms", None)
    assert pulsar_read(server.url, topic) == []
    kafka.write(topic, records("c=1"))
    server.restart()
    assert (earliest(kafka, topic), contents(kafka, topic)) == (2, "c=1")


def test_changes_through_both_apis_hide_nothing_unasked(server: Server, kafka: Kafka) -> None:
    def retain(topic: str, minutes: int, size: int) -> None:
        server.rest("POST", f"{TOPICS}/{topic}/retention", {"retentionTimeInMinutes": minutes, "retentionSizeInMB": size})

    raised, replaced = kafka.topic(), kafka.topic(retention_ms=1000)
    uncompacted = kafka.topic(cleanup_policy="compact", delete_retention_ms=1000)
    retain(raised, 0, 0)
    alter(kafka, raised, "retention.ms", "86400000")
    retain(replaced, 1, -1)
    server.rest("DELETE", f"{TOPICS}/{uncompacted}/compactionThreshold")
    for topic, time_ms in ((raised, 86_400_000), (replaced, 60_000), (uncompacted, WEEK_MS)):
        assert (config(kafka, topic, "retention.ms"), config(kafka, topic, "retention.bytes")) == (str(time_ms), "-1")
        kafka.write(topic, records("a=1", 5))
        assert contents(kafka, topic) == "a=1"


def test_a_backlog_outlives_the_retention(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic(retention_ms=1000)
    server.rest("PUT", f"{TOPICS}/{topic}/subscription/slow")
    kafka.write(topic, records("a=1", 5))
    assert earliest(kafka, topic) == 0
    with pulsar_client(server.url) as client:
        consumer = client.subscribe(f"{topic}-partition-0", "slow")
        consumer.acknowledge(consumer.receive(30_000))
        wait_until(lambda: earliest(kafka, topic) == 1, "the acknowledged record is hidden")
        consumer.seek(pulsar.MessageId.earliest)
        kafka.write(topic, records("b=2"))
        assert consumer.receive(30_000).data() == b"2"


def test_a_size_limit_keeps_at_least_that_much(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic(retention_bytes=150_000)
    kafka.write(topic, [Record(None, bytes(100_000))] * 5 + numbered(50), batch_num_messages=1)
    assert earliest(kafka, topic) == 3


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_a_deleted_value_goes_before_its_tombstone(kafka: Kafka, policy: str) -> None:
    topic = kafka.topic(cleanup_policy=policy, max_compaction_lag_ms=100)
    kafka.write(topic, records("a=1 b=1 a=2 b="))
    await_contents(kafka, topic, "a=2 b=")
    assert kafka.offset(topic, OffsetSpec.for_timestamp(1)) == 2
    alter(kafka, topic, "cleanup.policy", "delete")
    assert contents(kafka, topic) == "a=2 b="


def test_tombstones_expire_without_further_records(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic(cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0.01)
    kafka.write(topic, records("a=1 b=1 c=1 b="))
    pulsar_write(server.url, topic, [Record(b"c", b"")])
    wait_until(lambda: contents(kafka, topic) == "a=1 b= c=", "the values are removed")
    server.restart()
    alter(kafka, topic, "delete.retention.ms", "100")
    wait_until(lambda: contents(kafka, topic) == "a=1", "the tombstones are removed")


def test_young_records_are_not_compacted(kafka: Kafka) -> None:
    topic = kafka.topic(cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0, min_compaction_lag_ms=15_000)
    kafka.write(topic, records("a=1 a=2", 16))
    kafka.write(topic, records("a=3 a=4", -25))
    await_contents(kafka, topic, "a=2 a=3 a=4")


def test_retention_applies_to_the_compacted_records(server: Server, kafka: Kafka) -> None:
    topic, keys = kafka.topic(cleanup_policy="compact,delete", retention_ms=-1), [*range(10), *[9] * 10]
    kafka.write(topic, [Record(b"%d" % key, os.urandom(100_000)) for key in keys], batch_num_messages=1)
    alter(kafka, topic, "max.compaction.lag.ms", "1")
    wait_until(lambda: list(kafka.log(topic)) == [*range(9), 19], "the topic is compacted")
    alter(kafka, topic, "delete.retention.ms", "0")
    server.restart()
    stats = f"{TOPICS}/{topic}-partition-0/internalStats"
    wait_until(lambda: server.rest("GET", stats)["numberOfEntries"] == 0, "the original records are trimmed")

    def lists_the_view(loaded: int) -> bool:
        return listed(server, topic, "topics") == loaded and 1_000_000 < listed(server, topic, "storageBytes") < 1_100_000

    wait_until(lambda: lists_the_view(1), "the view counts")
    server.rest("PUT", f"{TOPICS}/{topic}/unload")
    wait_until(lambda: lists_the_view(0), "the view of the unloaded topic counts")
    kafka.ask(lambda admin: admin.delete_records([TopicPartition(topic, 0, 1)]))
    assert list(kafka.log(topic)) == [*range(1, 9), 19]
    alter(kafka, topic, "retention.bytes", "250000")
    assert list(kafka.log(topic)) == [7, 8, 19]
    alter(kafka, topic, "retention.ms", "1")
    wait_until(lambda: server.rest("GET", stats)["compactedLedger"]["ledgerId"] == -1, "the view is deleted")
    assert earliest(kafka, topic) == 20


def test_the_highest_time_is_that_of_a_record_that_is_left(server: Server, kafka: Kafka) -> None:
    topic = kafka.topic()
    kafka.write(topic, [Record(None, b"", (), time_ms) for time_ms in (900, 100, 300, 200)])
    kafka.ask(lambda admin: admin.delete_records([TopicPartition(topic, 0, 1)]))
    assert kafka.offset(topic, OffsetSpec.max_timestamp()) == 2
