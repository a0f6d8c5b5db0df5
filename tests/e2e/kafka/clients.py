"""Blocking helpers around librdkafka and Pulsar's Python client. Keyword settings use `_` in place of Kafka's `.`."""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cached_property
from typing import Any, NamedTuple, TypeVar

import pulsar
import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from confluent_kafka.cimpl import NewTopic

from harness.names import unique
from harness.waiting import TIMEOUT_S, wait_until

NOW_MS = int(time.time() * 1000)
COMMON = {
    "broker_address_family": "v4",
    "socket_nagle_disable": True,
    "reconnect_backoff_ms": 20,
    "reconnect_backoff_max_ms": 300,
    "retry_backoff_ms": 20,
    "retry_backoff_max_ms": 300,
}
CONSUMER = {
    "auto_offset_reset": "earliest",
    "enable_auto_commit": False,
    "check_crcs": True,
    "fetch_wait_max_ms": 50,
    "fetch_error_backoff_ms": 50,
}
T = TypeVar("T")


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...] = ()
    timestamp: int = NOW_MS


def record_of(message: Any) -> Record:
    if message.error():
        raise KafkaException(message.error())
    return Record(message.key(), message.value(), tuple(message.headers() or ()), message.timestamp()[1])


def numbered(count: int, first: int = 0) -> list[Record]:
    """Returns distinct records that compress well."""
    numbers = range(first, first + count)
    return [Record(b"key-%d" % n, b"value-%d " % n * 20, (("number", b"%d" % n),), NOW_MS + n) for n in numbers]


def result(futures: dict[Any, Future[Any]]) -> Any:
    """Waits for an admin call that names one resource."""
    (future,) = futures.values()
    return future.result(TIMEOUT_S)


@contextmanager
def refused(*errors: str) -> Iterator[None]:
    """Requires one of these errors, by librdkafka's names."""
    with pytest.raises(KafkaException) as raised:
        yield
    assert raised.value.args[0].name() in errors, f"expected {errors}, got {raised.value}"


def retried(call: Callable[[], T]) -> T:
    """Repeats a call while a leader or coordinator moves. librdkafka leaves that to the caller of some requests."""
    moving = "NOT_COORDINATOR COORDINATOR_NOT_AVAILABLE COORDINATOR_LOAD_IN_PROGRESS NOT_LEADER_FOR_PARTITION".split()
    moving += "LEADER_NOT_AVAILABLE FENCED_LEADER_EPOCH _NOENT _TRANSPORT _WAIT_COORD _ALL_BROKERS_DOWN".split()
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return call()
        except KafkaException as error:
            if error.args[0].name() not in moving or time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def sasl_plain(namespace: str, token: str = "none") -> dict[str, Any]:
    return {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN", "sasl_username": namespace, "sasl_password": token}


def send(producer: Producer, topic: str, records: Iterable[Record], partition: int = 0) -> list[int]:
    """Returns the offsets of the records, once all are acknowledged."""
    reports: list[Any] = []
    # Without metadata, the first send waits for a timer of the client.
    retried(lambda: producer.list_topics(topic, TIMEOUT_S))
    for key, value, headers, timestamp in records:
        options: dict[str, Any] = {"headers": list(headers), "timestamp": timestamp}
        producer.produce(topic, value, key, partition, on_delivery=lambda _, message: reports.append(message), **options)
    assert producer.flush(TIMEOUT_S) == 0, "timed out waiting for acknowledgements"
    for report in reports:
        if report.error():
            raise KafkaException(report.error())
    return [report.offset() for report in reports]


def poll(consumer: Consumer) -> Any:
    message = consumer.poll(TIMEOUT_S)
    assert message is not None, "timed out waiting for a record"
    return message


def receive(consumer: Consumer, count: int) -> list[Record]:
    return [record_of(poll(consumer)) for _ in range(count)]


def acquire(member: Any, count: int) -> list[Any]:
    """Polls a share consumer until it has returned at least `count` messages."""
    messages: list[Any] = []

    def has_enough() -> bool:
        messages.extend(member.poll(0.1))
        return len(messages) >= count

    wait_until(has_enough, f"{count} records are acquired")
    assert not any(message.error() for message in messages)
    return messages


def checked(partitions: list[TopicPartition]) -> list[TopicPartition]:
    for partition in partitions:
        if partition.error:
            raise KafkaException(partition.error)
    return partitions


def commit(consumer: Consumer, *offsets: TopicPartition) -> None:
    retried(lambda: checked(consumer.commit(offsets=list(offsets), asynchronous=False)))


def discard(producer: Producer) -> None:
    """Closes a producer without waiting for its records. A fenced producer raises its error once more."""
    with suppress(KafkaException):
        producer.purge()
        producer.poll(0)
    producer.close()


class Kafka(ExitStack):
    """Creates clients with common settings. Leaving the `with` block closes them."""

    def __init__(self, address: str, **settings: Any) -> None:
        super().__init__()
        self.address, self.settings = address, COMMON | {"bootstrap_servers": address} | settings

    def config(self, settings: dict[str, Any]) -> dict[str, Any]:
        return {key if key.endswith("_cb") else key.replace("_", "."): value for key, value in (self.settings | settings).items()}

    @cached_property
    def admin(self) -> Any:
        return self.enter_context(AdminClient(self.config({})))

    def ask(self, call: Callable[[Any], dict[Any, Future[Any]]]) -> Any:
        """Calls a leader or coordinator. An error replaces the admin client, which would keep an outdated one."""

        def attempt() -> Any:
            try:
                return result(call(self.admin))
            except KafkaException:
                del self.admin
                raise

        return retried(attempt)

    def producer(self, **settings: Any) -> Producer:
        producer = Producer(self.config(settings))
        self.callback(discard, producer)
        return producer

    def transactional(self, name: str = "", **settings: Any) -> Producer:
        producer = self.producer(transactional_id=name or unique("transactional"), **settings)
        retried(lambda: producer.list_topics(timeout=TIMEOUT_S))
        producer.init_transactions(TIMEOUT_S)
        return producer

    def consumer(self, group: str = "reader", **settings: Any) -> Consumer:
        return self.enter_context(closing(Consumer(self.config(CONSUMER | {"group_id": group} | settings))))

    def member(self, group: str, topic: str, protocol: str = "classic", **settings: Any) -> Consumer:
        if protocol == "classic":
            settings["heartbeat_interval_ms"] = 100
        consumer = self.consumer(group, group_protocol=protocol, **settings)
        consumer.subscribe([topic])
        return consumer

    def share_member(self, group: str, topic: str, **settings: Any) -> Any:
        consumer = self.enter_context(ShareConsumer(self.config({"group_id": group, "fetch_wait_max_ms": 50} | settings)))
        consumer.subscribe([topic])
        return consumer

    def configure_group(self, group: str, **configs: object) -> str:
        entries = [
            ConfigEntry(key.replace("_", "."), str(value), incremental_operation=AlterConfigOpType.SET)
            for key, value in configs.items()
        ]
        result(self.admin.incremental_alter_configs([ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)]))
        return group

    def topic(self, partitions: int = 1, name: str = "", **configs: object) -> str:
        name, config = name or unique("topic"), {key.replace("_", "."): str(value) for key, value in configs.items()}
        result(self.admin.create_topics([NewTopic(name, partitions, 1, config=config)]))
        wait_until(lambda: name in self.topics(), "the topic is listed")
        return name

    def topics(self) -> dict[str, int]:
        """Returns the number of partitions of each topic."""
        topics = retried(lambda: self.admin.list_topics(timeout=TIMEOUT_S)).topics
        return {name: len(topic.partitions) for name, topic in topics.items()}

    def groups(self) -> list[str]:
        listed = self.admin.list_consumer_groups().result(TIMEOUT_S)
        assert not listed.errors, listed.errors
        return [group.group_id for group in listed.valid]

    def describe_group(self, group: str) -> Any:
        return self.ask(lambda admin: admin.describe_consumer_groups([group]))

    def write(self, topic: str, records: Iterable[Record], partition: int = 0, **settings: Any) -> list[int]:
        return send(self.producer(max_in_flight=1, **settings), topic, records, partition)

    def log(self, topic: str, partition: int = 0, start: int = OFFSET_BEGINNING, **settings: Any) -> dict[int, Record]:
        """Reads a partition to its stable end, and returns the committed records by offset."""
        records: dict[int, Record] = {}
        with closing(self.consumer(enable_partition_eof=True, auto_offset_reset="error", **settings)) as consumer:
            retried(lambda: consumer.list_topics(topic, TIMEOUT_S))
            consumer.assign([TopicPartition(topic, partition, start)])
            while not (message := poll(consumer)).error() or message.error().code() != KafkaError._PARTITION_EOF:
                record = record_of(message)
                assert message.offset() > next(reversed(records), -1), f"offset {message.offset()} is out of order"
                records[message.offset()] = record
        return records

    def read(self, topic: str, partition: int = 0, **settings: Any) -> list[Record]:
        return list(self.log(topic, partition, **settings).values())

    def offset(self, topic: str, spec: Any, **options: Any) -> int:
        """Calls ListOffsets for partition 0."""
        return int(self.ask(lambda admin: admin.list_offsets({TopicPartition(topic, 0): spec}, **options)).offset)

    def committed(self, group: str, topic: str, partition: int = 0) -> int | None:
        with closing(self.consumer(group)) as consumer:
            (found,) = retried(lambda: checked(consumer.committed([TopicPartition(topic, partition)], TIMEOUT_S)))
        return found.offset if found.offset >= 0 else None


def pulsar_client(url: str) -> closing[Any]:
    logger = pulsar.FileLogger(pulsar.LoggerLevel.Error, os.devnull)
    return closing(pulsar.Client(url, logger=logger, operation_timeout_seconds=TIMEOUT_S))


def pulsar_write(url: str, topic: str, records: list[Record], partition: int = 0, **options: Any) -> None:
    results: list[Any] = []
    with pulsar_client(url) as client:
        producer = client.create_producer(f"{topic}-partition-{partition}", **options)
        for key, value, headers, timestamp in records:
            properties = {name: (text or b"").decode() for name, text in headers}
            fields = {"partition_key": key and key.decode(), "properties": properties, "event_timestamp": timestamp}
            producer.send_async(value, lambda outcome, _: results.append(outcome), **fields)
        producer.flush()
        wait_until(lambda: len(results) == len(records), "all sends have a receipt")
    assert set(results) == {pulsar.Result.Ok}, results


def pulsar_read(url: str, topic: str, partition: int = 0) -> list[Record]:
    """Reads a partition to its end."""
    records = []
    with pulsar_client(url) as client:
        reader = client.create_reader(f"{topic}-partition-{partition}", pulsar.MessageId.earliest)
        while reader.has_message_available():
            message = reader.read_next(TIMEOUT_S * 1000)
            headers = tuple((name, text.encode()) for name, text in sorted(message.properties().items()))
            timestamp = message.event_timestamp() or message.publish_timestamp()
            records.append(Record(message.partition_key().encode() or None, message.data(), headers, timestamp))
    return records


def kafka_at(address: str) -> Kafka:
    """With the family `v4`, librdkafka resolves no address on a host that has only a loopback interface."""
    return Kafka(address, broker_address_family="any")
