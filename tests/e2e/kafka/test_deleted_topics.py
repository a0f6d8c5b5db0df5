"""Topics that are deleted, and created again, while clients use them."""

from confluent_kafka import TopicPartition

from harness.server import Server

from . import wire
from .clients import TIMEOUT_S, Kafka, Record, numbered, receive, result, send, wait_until


def create_again(kafka: Kafka, topic: str) -> None:
    result(kafka.admin.delete_topics([topic]))
    wait_until(lambda: topic not in kafka.topics(), "the topic is deleted")
    kafka.topic(name=topic)


def test_a_topic_is_deleted_during_its_first_writes(kafka: Kafka) -> None:
    producer = kafka.producer(acks=0, linger_ms=0, allow_auto_create_topics=False)
    for attempt in range(20):
        topic = kafka.topic(1 + attempt % 3)
        send(producer, topic, numbered(3))
        result(kafka.admin.delete_topics([topic]))


def test_an_idempotent_producer_continues(kafka: Kafka) -> None:
    topic, producer = kafka.topic(), kafka.producer(enable_idempotence=True, allow_auto_create_topics=False)
    send(producer, topic, numbered(5))
    create_again(kafka, topic)
    assert send(producer, topic, numbered(3, 5)) == [0, 1, 2]
    assert kafka.read(topic) == numbered(3, 5)


def test_a_transactional_producer_continues(kafka: Kafka) -> None:
    topic, producer = kafka.topic(), kafka.transactional(allow_auto_create_topics=False)
    for first in (0, 3):
        create_again(kafka, topic)
        producer.begin_transaction()
        send(producer, topic, numbered(3, first))
        producer.commit_transaction(TIMEOUT_S)
        wait_until(lambda: kafka.read(topic), "the commit is visible")
        assert kafka.read(topic) == numbered(3, first)


def test_a_consumer_beyond_the_new_end_starts_again(kafka: Kafka) -> None:
    topic, consumer = kafka.topic(), kafka.consumer(topic_metadata_refresh_interval_ms=500)
    kafka.write(topic, numbered(5))
    consumer.assign([TopicPartition(topic, 0, 0)])
    assert receive(consumer, 5) == numbered(5)
    create_again(kafka, topic)
    kafka.write(topic, numbered(3, 5))
    keys: list[object] = []

    def has_all() -> bool:
        keys.extend(message.key() for message in consumer.consume(3, 0.05) if not message.error())
        return len(keys) >= 3

    wait_until(has_all, "the new records arrive")
    assert keys == [record.key for record in numbered(3, 5)]


def test_an_unknown_producer_starts_at_any_sequence(kafka: Kafka) -> None:
    topic = kafka.topic()
    with wire.Connection(kafka.address) as connection:
        producer = connection.new_producer_id()
        answers = [connection.produce(topic, wire.batch(numbered(2), producer, 0, first)) for first in (40, 40, 42, 50)]
    assert answers == [(0, 0), (0, 0), (0, 2), (wire.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)]


def test_a_first_batch_that_failed_is_not_overtaken(server: Server) -> None:
    """Kafka 4.4 stores the second batch, and then refuses the first one for good."""
    with Kafka(server.address) as kafka, wire.Connection(server.address) as connection:
        topic, producer = kafka.topic(max_message_bytes=1000), connection.new_producer_id()

        def produce(first: int, count: int) -> int:
            return connection.produce(topic, wire.batch([Record(None, bytes(600))] * count, producer, 0, first), retries=False)[0]

        kafka.write(topic, numbered(1))
        for _ in range(2):
            assert [produce(0, 2), produce(2, 1)] == [wire.MESSAGE_TOO_LARGE, wire.NOT_LEADER_OR_FOLLOWER]
        assert [produce(first, 1) for first in range(3)] == [0, 0, 0]


def test_a_first_batch_on_its_way_to_the_previous_owner_is_not_overtaken(server: Server) -> None:
    """Kafka 4.4 stores the later batches, and then refuses the first one."""
    with Kafka(server.address) as kafka, wire.Connection(server.address) as connection:
        topic, producer = kafka.topic(), connection.new_producer_id()
        kafka.write(topic, numbered(1))
        batches = [wire.batch(numbered(1), producer, 0, first) for first in (1, 2, 0, 1, 2)]
        answers = [connection.produce(topic, batch, retries=False) for batch in batches]
    assert answers == [*[(wire.NOT_LEADER_OR_FOLLOWER, -1)] * 2, (0, 1), (0, 2), (0, 3)]


def test_a_producer_with_several_batches_in_flight_continues(kafka: Kafka) -> None:
    topic = kafka.topic()
    producer = kafka.producer(enable_idempotence=True, allow_auto_create_topics=False, batch_num_messages=1)
    send(producer, topic, numbered(5))
    create_again(kafka, topic)
    assert send(producer, topic, numbered(20, 5)) == list(range(20))
    assert kafka.read(topic) == numbered(20, 5)
