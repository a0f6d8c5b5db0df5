"""Publishes the Debian package index with an idempotent producer, to a consumer group, while brokers are killed.

Each kill hits the owner of a partition with requests in flight. The broker restarts at once after every other kill, and
otherwise only after the remaining broker has taken over.
"""

import random
from collections import Counter
from functools import partial
from typing import Any

from confluent_kafka import KafkaError, TopicPartition

from e2e.durability.scenario import package_records
from harness.cluster import BROKERS, Cluster

from .clients import NOW_MS, TIMEOUT_S, Kafka, Record, checked, commit, pulsar_read, record_of, retried, unique, wait_until

PARTITIONS = 6
WINDOW = 400


class KillScenario:
    def __init__(self, cluster: Cluster, kafka: Kafka, records: int | None) -> None:
        self.cluster, self.kafka = cluster, kafka
        self.topic, self.group = kafka.topic(PARTITIONS), unique("group")
        self.records = [
            Record(section.encode(), text, (("number", b"%d" % number),), NOW_MS + number)
            for section, number, text in package_records(records)[0]
        ]
        self.producer = kafka.producer(enable_idempotence=True, compression_type="zstd", batch_num_messages=10, linger_ms=1)
        self.member = kafka.member(self.group, self.topic, session_timeout_ms=120_000)
        self.acknowledged: list[dict[int, Record]] = [{} for _ in range(PARTITIONS)]
        self.received: list[list[Record]] = [[] for _ in range(PARTITIONS)]
        self.committed = [0] * PARTITIONS

    def on_delivery(self, record: Record, error: Any, message: Any) -> None:
        assert error is None, error
        self.acknowledged[message.partition()][message.offset()] = record

    def consume(self) -> int:
        """Takes the records that have arrived, and returns the total so far."""
        for message in self.member.consume(10_000, 0):
            # librdkafka reports this if the coordinator moves during the first offset fetch, and repeats the fetch.
            if (error := message.error()) and error.code() == KafkaError.NOT_COORDINATOR:
                continue
            record, received = record_of(message), self.received[message.partition() or 0]
            assert message.offset() == len(received), f"the group got offset {message.offset()}, not {len(received)}"
            received.append(record)
        return sum(map(len, self.received))

    def has_window(self) -> bool:
        self.producer.poll(0.005)
        self.consume()
        return len(self.producer) < WINDOW

    def publish(self, records: list[Record]) -> None:
        for record in records:
            if len(self.producer) >= WINDOW:
                wait_until(self.has_window, "a record is acknowledged")
            options: dict[str, Any] = {"headers": list(record.headers), "timestamp": record.timestamp}
            self.producer.produce(self.topic, record.value, record.key, on_delivery=partial(self.on_delivery, record), **options)

    def check_and_commit_offsets(self) -> None:
        partitions = [TopicPartition(self.topic, partition) for partition in range(PARTITIONS)]
        stored = retried(lambda: checked(self.member.committed(partitions, TIMEOUT_S)))
        assert [max(found.offset, 0) for found in stored] == self.committed, f"stored {stored}, committed {self.committed}"
        self.committed = [len(records) for records in self.received]
        commit(self.member, *(TopicPartition(self.topic, *position) for position in enumerate(self.committed)))

    def publish_with_kill(self, start: int, end: int, restart_at_once: bool) -> None:
        victim, moment = random.choice(BROKERS), random.randrange(start + WINDOW * 2, end - WINDOW)
        print(f"killing {victim} at record {moment}")
        for partition in random.sample(range(PARTITIONS), 2):
            self.cluster.place(f"{self.topic}-partition-{partition}", victim)
        self.publish(self.records[start:moment])
        self.cluster.kill(victim)
        if restart_at_once:
            self.cluster.start_broker(victim)
        self.publish(self.records[moment:end])
        assert self.producer.flush(TIMEOUT_S) == 0, "timed out waiting for acknowledgements"
        wait_until(lambda: self.consume() >= end, "the group has caught up")
        self.check_and_commit_offsets()
        if not restart_at_once:
            self.cluster.start_broker(victim)

    def verify(self) -> None:
        stored: list[Record] = []
        for partition in range(PARTITIONS):
            log = self.kafka.log(self.topic, partition)
            records = list(log.values())
            assert log == self.acknowledged[partition], f"partition {partition} differs from its acknowledgements"
            assert records == self.received[partition], f"the group got other records from partition {partition}"
            read = pulsar_read(self.cluster.service_url(BROKERS[0]), self.topic, partition)
            assert records == read, f"a Pulsar reader got other records from partition {partition}"
            stored += records
        sent, found = Counter(self.records), Counter(stored)
        assert sent == found, f"{(sent - found).total()} lost, {(found - sent).total()} duplicated"
        assert by_key(stored) == by_key(self.records), "the order within a key has changed"

    def run(self, kills: int) -> None:
        wait_until(lambda: self.consume() == 0 and self.member.assignment(), "the member has joined")
        total = len(self.records)
        for kill in range(kills):
            self.publish_with_kill(total * kill // kills, total * (kill + 1) // kills, restart_at_once=kill % 2 == 0)
        self.verify()
        print(f"figure: package index through Kafka clients: {total} records, {kills} kills, none lost, duplicated or reordered")


def by_key(records: list[Record]) -> list[Record]:
    """The sort is stable, so it keeps the order within each key."""
    return sorted(records, key=lambda record: record.key or b"")
