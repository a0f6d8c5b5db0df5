"""Publishes and reads with the official client, and describes messages as JSON."""

import contextlib
from typing import Any

import _pulsar
import pulsar

from clients import wire
from harness.rest import call, metric
from harness.waiting import TIMEOUT_S, wait_until

from .deployment import Endpoints

TIMEOUT_MS = TIMEOUT_S * 1000
TOPICS = "persistent/public/default"
FOREVER = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}


class RawJson(pulsar.schema.Schema):
    """A JSON schema with a given definition. Payloads pass through as bytes."""

    def __init__(self, definition):
        super().__init__(bytes, _pulsar.SchemaType.JSON, definition, "JSON")

    def encode(self, payload):
        return payload

    def decode(self, payload):
        return payload


def connect(url):
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    return contextlib.closing(pulsar.Client(url, operation_timeout_seconds=TIMEOUT_S, logger=logger))


def raw(url):
    return wire.Raw("127.0.0.1", int(url.rsplit(":", 1)[1]))


def full_name(name):
    return f"persistent://public/default/{name}"


def create_topic(server, name, *subscriptions):
    server.rest("PUT", f"{TOPICS}/{name}")
    for subscription in subscriptions:
        server.rest("PUT", f"{TOPICS}/{name}/subscription/{subscription}")


def rest_path(topic):
    return f"/admin/v2/persistent/{topic}"


def publish(client, topic, payloads, schema=None, batch=None):
    """Publishes the payloads, in compressed batches of exactly `batch` messages if that is given."""
    options = {"schema": RawJson(schema)} if schema else {}
    if batch:
        options |= {"batching_enabled": True, "batching_max_messages": batch, "batching_max_publish_delay_ms": TIMEOUT_MS}
        options |= {"compression_type": pulsar.CompressionType.LZ4}
    producer = client.create_producer(f"persistent://{topic}", send_timeout_millis=TIMEOUT_MS, **options)
    results = []
    for number, payload in enumerate(payloads):
        fields = {"properties": {"number": str(number)}, "partition_key": f"key-{number % 3}", "event_timestamp": 1000 + number}
        producer.send_async(payload.encode(), lambda result, _: results.append(result), **fields)
    producer.flush()
    wait_until(lambda: len(results) == len(payloads), f"all sends to {topic} have a receipt")
    assert set(results) == {pulsar.Result.Ok}, f"publishing to {topic}: {results}"
    producer.close()


def describe(message):
    position = message.message_id()
    return {
        "id": [position.ledger_id(), position.entry_id(), position.batch_index()],
        "payload": message.data().decode(),
        "key": message.partition_key(),
        "properties": message.properties(),
        "event_time": message.event_timestamp(),
        "publish_time": message.publish_timestamp(),
        "schema_version": message._message.int_schema_version(),
    }


def receive_through(receive, last):
    """Returns all messages up to the one with the payload `last`, so that no test has to wait for silence."""
    messages = []
    while not messages or messages[-1].data().decode() != last:
        messages.append(receive(TIMEOUT_MS))
    return messages


def texts(messages):
    return [message.data().decode() for message in messages]


def pending(server, name, subscription, last):
    """Returns the payloads that a subscription delivers up to `last`, and acknowledges none."""
    with connect(server.url) as client, contextlib.closing(client.subscribe(name, subscription)) as consumer:
        return texts(receive_through(consumer.receive, last))


def read(client, topic, last):
    """Describes the messages of a topic, from the earliest to the one with the payload `last`."""
    with contextlib.closing(client.create_reader(f"persistent://{topic}", pulsar.MessageId.earliest)) as reader:
        return [describe(message) for message in receive_through(reader.read_next, last)]


def offload(http, topic):
    """Offloads the closed ledgers of a topic and waits until their bookie copies are released."""
    ledger = call(http, "GET", f"{rest_path(topic)}/internalStats")["ledgers"][-1]["ledgerId"]
    call(http, "PUT", f"{rest_path(topic)}/offload", {"ledgerId": ledger, "entryId": 0})

    def released():
        closed = call(http, "GET", f"{rest_path(topic)}/internalStats")["ledgers"][:-1]
        return closed and all(item["offloaded"] for item in closed) and not any(metric(http, "geminga_offload_releases_waiting"))

    wait_until(released, f"{topic} is offloaded")


def create_namespace(server: Endpoints, tenant: str, **policies: object) -> str:
    """Creates a tenant with one namespace, and returns the name of that."""
    server.rest("PUT", f"tenants/{tenant}", {"allowedClusters": server.rest("GET", "clusters")})
    server.rest("PUT", f"namespaces/{tenant}/main", policies or None)
    return f"{tenant}/main"


def send(server: Endpoints, topic: str, *payloads: str) -> None:
    with connect(server.url) as client:
        publish(client, topic, payloads)


def payloads(server: Endpoints, topic: str, last: str, **options: Any) -> list[str]:
    """Reads a topic from the earliest message to the one with the payload `last`. The options are those of a reader."""
    with connect(server.url) as client:
        reader = client.create_reader(f"persistent://{topic}", pulsar.MessageId.earliest, **options)
        return texts(receive_through(reader.read_next, last))


def await_status(server: Endpoints, path: str) -> None:
    """Waits for the end of an offload or a compaction."""
    wait_until(lambda: server.rest("GET", path)["status"] == "SUCCESS", f"{path} has succeeded")


def cluster_name(server: Endpoints) -> str:
    return str(server.rest("GET", "brokers/configuration/runtime")["clusterName"])
