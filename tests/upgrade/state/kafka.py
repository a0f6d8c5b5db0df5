"""Kafka records, topic ids and configs, a log start offset, producer sequences, committed offsets and transactions."""

from typing import Any

from confluent_kafka import Producer, TopicCollection, TopicPartition
from confluent_kafka.admin import ConfigResource, OffsetSpec, ResourceType

from e2e.kafka import wire
from e2e.kafka.clients import Kafka, commit, numbered, result, send
from harness.waiting import TIMEOUT_S, wait_until

from .. import clock
from ..deployment import Deployment

CONFIGS = {"retention.ms": "864000000", "max.message.bytes": "100000", "cleanup.policy": "compact,delete"}
FIRST_MS = clock.FIRST_RUN * 1000


def records(first, end):
    return [numbered(1, number)[0]._replace(timestamp=FIRST_MS + number) for number in range(first, end)]


def topic_id(kafka, topic):
    return str(result(kafka.admin.describe_topics(TopicCollection([topic]))).topic_id)


def send_idempotent(server, topic, producer_id):
    """However often it is sent, this batch is stored once, at offset 8."""
    with wire.Connection(server.addresses["kafka"]) as connection:
        assert connection.produce(topic, wire.batch(records(8, 10), producer_id, 0, 0)) == (0, 8)


def begin(kafka, producer, name, first):
    """Sends two records to partition 1, and the offset `first`, in a new transaction."""
    producer.begin_transaction()
    send(producer, name, records(first, first + 2), 1)
    group = kafka.consumer(name).consumer_group_metadata()
    producer.send_offsets_to_transaction([TopicPartition(name, 1, first)], group, TIMEOUT_S)


def write(server, name):
    with Kafka(server.addresses["kafka"]) as kafka, wire.Connection(kafka.address) as connection:
        kafka.topic(2, name, **CONFIGS)
        kafka.write(name, records(0, 4))
        kafka.write(name, records(4, 8), compression_type="zstd")
        producer_id = connection.new_producer_id()
        send_idempotent(server, name, producer_id)
        result(kafka.admin.delete_records([TopicPartition(name, 0, 2)]))
        member = kafka.member(name, name)
        assert member.poll(TIMEOUT_S).error() is None
        commit(member, TopicPartition(name, 0, 5))
        member.close()
        # This producer is never closed, because that would abort its last transaction.
        producer = Producer(kafka.config({"transactional_id": name, "transaction_timeout_ms": 900_000}))
        producer.list_topics(name, TIMEOUT_S)
        producer.init_transactions(TIMEOUT_S)
        begin(kafka, producer, name, 10)
        producer.commit_transaction(TIMEOUT_S)
        begin(kafka, producer, name, 20)
        producer.abort_transaction(TIMEOUT_S)
        begin(kafka, producer, name, 30)
        kafka.write(name, records(40, 41), 1)
        return {"producer_id": producer_id, "topic_id": topic_id(kafka, name)}


def check_topic(server, kafka, name, saved, end):
    configs = result(kafka.admin.describe_configs([ConfigResource(ResourceType.TOPIC, name)]))
    assert {key: configs[key].value for key in CONFIGS} == CONFIGS
    assert (kafka.topics()[name], topic_id(kafka, name)) == (2, saved["topic_id"])
    send_idempotent(server, name, saved["producer_id"])
    assert kafka.write(name, records(end, end + 1)) == [end]
    assert kafka.log(name) == dict(enumerate(records(2, end + 1), 2))
    assert kafka.offset(name, OffsetSpec.for_timestamp(FIRST_MS + 6)) == 6


def after_upgrade(server, name, saved):
    with Kafka(server.addresses["kafka"]) as kafka:
        check_topic(server, kafka, name, saved, 10)
        assert kafka.read(name, 1) == records(10, 12), "the open transaction must hold back later records"
        # The new producer aborts the open transaction.
        producer = kafka.transactional(name)
        assert [kafka.committed(name, name, partition) for partition in (0, 1)] == [5, 10]
        begin(kafka, producer, name, 50)
        producer.commit_transaction(TIMEOUT_S)


def after_restart(server, name, saved):
    with Kafka(server.addresses["kafka"]) as kafka:
        check_topic(server, kafka, name, saved, 11)
        assert [kafka.committed(name, name, partition) for partition in (0, 1)] == [5, 50]
        expected = records(10, 12) + records(40, 41) + records(50, 52)
        wait_until(lambda: kafka.read(name, 1) == expected, "exactly the committed records are visible")


def after_restore(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    """A restore aborts the open transaction."""
    with Kafka(server.addresses["kafka"]) as kafka:
        check_topic(server, kafka, name, saved, 10)
        expected = records(10, 12) + records(40, 41)
        wait_until(lambda: kafka.read(name, 1) == expected, "exactly the committed records are visible")
        assert [kafka.committed(name, name, partition) for partition in (0, 1)] == [5, 10]
