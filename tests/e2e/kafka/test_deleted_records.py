"""What Pulsar clients get after DeleteRecords."""

from typing import Any

import pulsar
import pytest
from confluent_kafka import TopicPartition

from harness.names import TOPICS
from harness.server import Server

from . import wire
from .clients import TIMEOUT_S, Kafka, numbered, pulsar_client, result, wait_until

EARLIEST = {"initial_position": pulsar.InitialPosition.Earliest}
VALUES = [record.value for record in numbered(10)]


def fill(server: Server, kafka: Kafka, first: int) -> str:
    """Writes two batches of five records, and deletes those before `first`. The subscription `old` precedes that."""
    topic = kafka.topic()
    server.rest("PUT", f"{TOPICS}/{topic}/subscription/old")
    with wire.Connection(kafka.address) as connection:
        for offset in (0, 5):
            assert connection.produce(topic, wire.batch(numbered(5, offset))) == (0, offset)
    result(kafka.admin.delete_records([TopicPartition(topic, 0, first)]))
    return f"{topic}-partition-0"


def take(receive: Any) -> list[pulsar.Message]:
    messages = [receive(TIMEOUT_S * 1000)]
    while messages[-1].data() != VALUES[-1]:
        messages.append(receive(TIMEOUT_S * 1000))
    return messages


def values(receive: Any) -> list[bytes]:
    return [message.data() for message in take(receive)]


def backlog(server: Server, topic: str, name: str) -> int:
    return int(server.rest("GET", f"{TOPICS}/{topic}/stats")["subscriptions"][name]["msgBacklog"])


@pytest.mark.parametrize("first", [5, 7], ids=["between-batches", "within-a-batch"])
def test_readers_seeks_and_new_subscriptions_start_at_the_first_record(server: Server, kafka: Kafka, first: int) -> None:
    topic = fill(server, kafka, first)
    server.rest("PUT", f"{TOPICS}/{topic}/unload")
    with pulsar_client(server.url) as client:
        reader = client.create_reader(topic, pulsar.MessageId.earliest)
        assert values(reader.read_next) == VALUES[first:]
        reader.seek(1)
        assert values(reader.read_next) == VALUES[first:]

        new = client.subscribe(topic, "new", **EARLIEST)
        messages = take(new.receive)
        assert [message.data() for message in messages] == VALUES[first:]
        for message in messages:
            new.acknowledge(message)
        wait_until(lambda: backlog(server, topic, "new") == 0, "the client has acknowledged the batch")

        old = client.subscribe(topic, "old")
        assert values(old.receive) == VALUES
        old.seek(pulsar.MessageId.earliest)
        assert values(old.receive) == VALUES[first:]


def test_the_rest_of_a_batch_can_be_acknowledged_in_part(server: Server, kafka: Kafka) -> None:
    topic = fill(server, kafka, 7)
    options = {"consumer_type": pulsar.ConsumerType.Shared, "batch_index_ack_enabled": True} | EARLIEST
    with pulsar_client(server.url) as client:
        consumer = client.subscribe(topic, "new", **options)
        consumer.acknowledge(take(consumer.receive)[1])
        consumer.close()
        assert values(client.subscribe(topic, "new", **options).receive) == [VALUES[7], VALUES[9]]


def test_a_reader_has_nothing_to_wait_for_if_all_records_are_deleted(server: Server, kafka: Kafka) -> None:
    with pulsar_client(server.url) as client:
        assert not client.create_reader(fill(server, kafka, 10), pulsar.MessageId.earliest).has_message_available()
