"""A namespace and an official Python client for one test."""

import itertools
import json
import urllib.error
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

import pulsar

from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until


class Record(NamedTuple):
    key: str
    value: bytes


def expect(observed: Any, expected: Any, what: str) -> None:
    assert observed == expected, f"{what}: expected {str(expected)[:400]}, got {str(observed)[:400]}"


def record(message: pulsar.Message) -> Record:
    return Record(message.partition_key(), message.data())


def receive(consumer: pulsar.Consumer) -> pulsar.Message:
    return consumer.receive(TIMEOUT_S * 1000)


def drain(reader: pulsar.Reader) -> list[pulsar.Message]:
    """Reads while the broker reports more messages. It times out if the broker reports one that it does not deliver."""
    messages = []
    while reader.has_message_available():
        messages.append(reader.read_next(TIMEOUT_S * 1000))
    # The client delivers the compacted-out members of a batch as messages without key and payload.
    return [message for message in messages if any(record(message))]


def send(producer: pulsar.Producer, records: Iterable[Record], first_sequence_id: int | None = None) -> list[pulsar.MessageId]:
    """Sends the records, as one batch if the producer batches, and returns their ids.

    An empty key stands for no key. Sequence ids start at 1, because the client ignores 0.
    """
    receipts: dict[int, tuple[pulsar.Result, bytes]] = {}
    records = list(records)
    for index, (key, value) in enumerate(records):

        def done(result: pulsar.Result, message_id: pulsar.MessageId, index: int = index) -> None:
            # The id is valid only during this call.
            receipts[index] = result, message_id.serialize()

        sequence_id = None if first_sequence_id is None else first_sequence_id + index
        producer.send_async(value, done, partition_key=key or None, sequence_id=sequence_id)
    producer.flush()
    wait_until(lambda: len(receipts) == len(records), "all sends have a receipt")
    expect({result for result, _ in receipts.values()}, {pulsar.Result.Ok}, "results of the sends")
    return [pulsar.MessageId.deserialize(receipts[index][1]) for index in range(len(records))]


class FollowWithBody(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, request, _file, _code, _message, _headers, url):
        return urllib.request.Request(url, request.data, dict(request.header_items()), method=request.get_method())


class Context:
    """One case's namespace and client."""

    def __init__(self, url: str, http: str, namespace: str, directory: Path, server: Server | None = None) -> None:
        self.url, self.http, self.namespace, self.directory = url, http, namespace, directory
        self.server = server
        self.numbers = itertools.count()
        self.client = self.connect()
        self.call("PUT", f"namespaces/{namespace}", {})

    def close(self) -> None:
        self.client.shutdown()

    def connect(self) -> pulsar.Client:
        logger = pulsar.FileLogger(pulsar.LoggerLevel.Warn, str(self.directory / "client.log"))
        return pulsar.Client(self.url, logger=logger, operation_timeout_seconds=TIMEOUT_S)

    def request(self, method: str, path: str, body: Any = None) -> tuple[int, str]:
        """Calls the admin API. A path may start with a topic's name."""
        data = None if body is None else json.dumps(body).encode()
        url = f"{self.http}/admin/v2/{path.replace('://', '/')}"
        request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
        try:
            with urllib.request.build_opener(FollowWithBody).open(request, timeout=TIMEOUT_S) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def call(self, method: str, path: str, body: Any = None) -> Any:
        status, text = self.request(method, path, body)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text) if text else None

    def set_policy(self, name: str, value: Any, method: str = "POST") -> None:
        self.call(method, f"namespaces/{self.namespace}/{name}", value)

    def topic(self, keep: bool = True) -> str:
        """Creates a topic. With `keep`, the subscription `keep` holds on to all of its messages."""
        topic = f"persistent://{self.namespace}/topic-{next(self.numbers)}"
        self.call("PUT", topic)
        if keep:
            self.call("PUT", f"{topic}/subscription/keep")
        return topic

    def producer(self, topic: str, batching: bool = False, **options: Any) -> pulsar.Producer:
        """With `batching`, a batch ends at a flush, or after 1000 messages."""
        options |= {"batching_enabled": batching, "batching_max_publish_delay_ms": 60_000, "block_if_queue_full": True}
        return self.client.create_producer(topic, max_pending_messages=10_000, **options)

    def publish(self, topic: str, records: Iterable[Record], **options: Any) -> list[pulsar.MessageId]:
        producer = self.producer(topic, **options)
        ids = send(producer, records)
        producer.close()
        return ids

    def subscribe(self, topic: str, name: str = "sub", shared: bool = False, **options: Any) -> pulsar.Consumer:
        kind = pulsar.ConsumerType.Shared if shared else pulsar.ConsumerType.Exclusive
        return self.client.subscribe(topic, name, kind, initial_position=pulsar.InitialPosition.Earliest, **options)

    def read_messages(self, topic: str, compacted: bool = False, **options: Any) -> list[pulsar.Message]:
        reader = self.client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=compacted, **options)
        messages = drain(reader)
        reader.close()
        return messages

    def read(self, topic: str, compacted: bool = False, **options: Any) -> list[Record]:
        return [record(message) for message in self.read_messages(topic, compacted, **options)]

    def backlog(self, topic: str, subscription: str = "sub") -> int:
        return self.call("GET", f"{topic}/stats?getPreciseBacklog=true")["subscriptions"][subscription]["msgBacklog"]

    def unload(self, topic: str) -> None:
        self.call("PUT", f"{topic}/unload")

    def restart(self) -> None:
        """Kills the server with SIGKILL, starts it again, and replaces the client."""
        assert self.server
        self.server.kill()
        self.client.shutdown()
        self.server.start()
        self.client = self.connect()
