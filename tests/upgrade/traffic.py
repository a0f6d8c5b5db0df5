"""Publishes and reads with the official client, and describes messages as JSON."""

import contextlib

import _pulsar
import pulsar
from support import TIMEOUT, call, request, wait_for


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
    return contextlib.closing(pulsar.Client(url, operation_timeout_seconds=TIMEOUT, logger=logger))


def rest_path(topic):
    return f"/admin/v2/persistent/{topic}"


def publish(client, topic, payloads, schema=None, batch=None):
    """Publishes the payloads, in compressed batches of exactly `batch` messages if that is given."""
    options = {"schema": RawJson(schema)} if schema else {}
    if batch:
        options |= {"batching_enabled": True, "batching_max_messages": batch, "batching_max_publish_delay_ms": TIMEOUT * 1000}
        options |= {"compression_type": pulsar.CompressionType.LZ4}
    producer = client.create_producer(f"persistent://{topic}", send_timeout_millis=TIMEOUT * 1000, **options)
    results = []
    for number, payload in enumerate(payloads):
        fields = {"properties": {"number": str(number)}, "partition_key": f"key-{number % 3}", "event_timestamp": 1000 + number}
        producer.send_async(payload.encode(), lambda result, _: results.append(result), **fields)
    producer.flush()
    wait_for(f"the receipts of {topic}", lambda: len(results) == len(payloads))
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
        messages.append(receive(TIMEOUT * 1000))
    return messages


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
        return closed and all(item["offloaded"] for item in closed) and metric(http, "geminga_offload_releases_waiting") == 0

    wait_for(f"the offload of {topic}", released)


def metric(http, name):
    """Returns the sum of a metric over all its labels."""
    lines = request(http, "GET", "/metrics/")[1].splitlines()
    return sum(float(line.rsplit("}", 1)[1].split()[0]) for line in lines if line.startswith(name + "{"))
