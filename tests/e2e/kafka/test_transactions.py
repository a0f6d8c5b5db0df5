"""Transactions and read committed."""

from confluent_kafka import IsolationLevel, TopicPartition
from confluent_kafka.admin import OffsetSpec

from .clients import TIMEOUT_S, Kafka, numbered, receive, refused, send, unique, wait_until


def test_records_and_offsets_commit_or_abort_together(kafka: Kafka) -> None:
    topic, group, producer = kafka.topic(2), unique("group"), kafka.transactional(batch_num_messages=1)
    metadata = kafka.consumer(group).consumer_group_metadata()
    for number, (commits, offset) in enumerate([(False, None), (True, 1), (False, 1), (True, 3), (False, 3)]):
        producer.begin_transaction()
        for partition in (0, 1):
            send(producer, topic, numbered(6, 6 * number), partition)
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, number)], metadata, TIMEOUT_S)
        (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT_S)
        assert kafka.committed(group, topic) == offset
    for partition in (0, 1):
        assert kafka.read(topic, partition) == numbered(6, 6) + numbered(6, 18)


def test_an_open_transaction_holds_back_later_records(kafka: Kafka) -> None:
    topic, producer = kafka.topic(), kafka.transactional()
    kafka.write(topic, numbered(1))
    producer.begin_transaction()
    send(producer, topic, numbered(2, 1))
    kafka.write(topic, numbered(1, 3))
    assert kafka.read(topic) == numbered(1)
    assert kafka.read(topic, isolation_level="read_uncommitted") == numbered(4)
    assert kafka.offset(topic, OffsetSpec.latest(), isolation_level=IsolationLevel.READ_COMMITTED) == 1
    assert kafka.offset(topic, OffsetSpec.latest(), isolation_level=IsolationLevel.READ_UNCOMMITTED) == 4
    consumer = kafka.consumer(fetch_wait_max_ms=200_000, socket_timeout_ms=300_000)
    consumer.assign([TopicPartition(topic, 0, 0)])
    assert receive(consumer, 1) == numbered(1)
    producer.commit_transaction(TIMEOUT_S)
    assert receive(consumer, 3) == numbered(3, 1)


def test_a_new_producer_fences_the_old_one(kafka: Kafka) -> None:
    topic, name = kafka.topic(), unique("transactional")
    old = kafka.transactional(name)
    old.begin_transaction()
    send(old, topic, numbered(3))
    new = kafka.transactional(name)
    new.begin_transaction()
    send(new, topic, numbered(3, 3))
    with refused("_FENCED"):
        old.commit_transaction(TIMEOUT_S)
    new.commit_transaction(TIMEOUT_S)
    wait_until(lambda: kafka.read(topic), "the commit is visible")
    assert kafka.read(topic) == numbered(3, 3)


def test_a_transaction_times_out(kafka: Kafka) -> None:
    topic, producer = kafka.topic(), kafka.transactional(transaction_timeout_ms=5000)
    kafka.write(topic, numbered(1))
    producer.begin_transaction()
    send(producer, topic, numbered(3, 100))
    kafka.write(topic, numbered(1, 1))
    consumer = kafka.consumer()
    consumer.assign([TopicPartition(topic, 0, 0)])
    assert receive(consumer, 2) == numbered(2)
    with refused("_FENCED"):
        producer.commit_transaction(TIMEOUT_S)
