"""With the policy `schemaConversion`, registry serializers and typed Pulsar clients share a topic. Tools show JSON."""

import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pulsar
import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from pulsar import schema as typed

from e2e.kafka.clients import NOW_MS, TIMEOUT_S, Kafka, Record, pulsar_client
from e2e.registry.test_api import request
from e2e.registry.test_serializers import CONTEXT, TOPIC, assert_refused, order_class
from harness.rest import metric
from harness.server import Server

NAME = {"name": "name", "type": "string"}
COUNT = {"name": "count", "type": "int", "default": 1}


def avro(*fields: object, name: str = "Order") -> dict[str, object]:
    return {"type": "record", "name": name, "namespace": "shop", "fields": list(fields)}


class Topic:
    def __init__(self, server: Server, kafka: Kafka, client: Any, namespace: str) -> None:
        self.server, self.kafka, self.client = server, kafka, client
        self.name = f"{namespace}/{kafka.topic(name=TOPIC)}"

    def run(self, *arguments: str, text: str = "") -> subprocess.CompletedProcess[str]:
        command = [self.server.binary, *arguments, "--http", self.server.http]
        return subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT_S)

    def convert(self) -> None:
        done = self.run("admin", "topics", "policies", "set", self.name, "schema-conversion", "on")
        assert done.returncode == 0, done.stderr

    def write(self, *values: bytes) -> None:
        """Writes one batch."""
        self.kafka.write(TOPIC, [Record(None, value, (), NOW_MS) for value in values], linger_ms=200)

    def values(self) -> list[bytes | None]:
        return [record.value for record in self.kafka.read(TOPIC)]

    def send(self, schema: Any, value: object) -> None:
        self.client.create_producer(f"persistent://{self.name}", schema=schema).send(value)

    def receive(self, count: int, schema: Any = None) -> list[Any]:
        reader = self.client.create_reader(
            f"persistent://{self.name}-partition-0", pulsar.MessageId.earliest, schema or typed.BytesSchema()
        )
        return [reader.read_next(TIMEOUT_S * 1000).value() for _ in range(count)]

    def decoded(self, count: int, *flags: str) -> list[object]:
        done = self.run("consume", self.name, "--decode", "--count", str(count), *flags)
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]


@pytest.fixture
def topic(server: Server, kafka: Kafka, namespace: str) -> Iterator[Topic]:
    with pulsar_client(server.url) as client:
        yield Topic(server, kafka, client, namespace)


def test_avro_in_both_directions(topic: Topic, registry: SchemaRegistryClient) -> None:
    old, new = (AvroSerializer(registry, json.dumps(avro(*fields))) for fields in ([NAME], [NAME, COUNT]))
    batch = [old({"name": "Ann"}, CONTEXT), new({"name": "Bø", "count": 2}, CONTEXT), old({"name": "Cy"}, CONTEXT)]
    topic.write(*batch)
    assert topic.receive(3) == batch
    topic.convert()
    expected = [{"name": "Ann", "count": 1}, {"name": "Bø", "count": 2}, {"name": "Cy", "count": 1}]
    assert topic.receive(3, typed.AvroSchema(None, avro(NAME, COUNT))) == expected

    note = {"name": "note", "type": "string", "default": ""}
    topic.send(typed.AvroSchema(None, avro(NAME, COUNT, note)), {"name": "Di", "count": 4, "note": "gift"})
    assert registry.get_versions(f"{TOPIC}-value") == [1, 2, 3]
    *unchanged, converted = topic.values()
    assert (unchanged, AvroDeserializer(registry)(converted, CONTEXT)) == (batch, {"name": "Di", "count": 4, "note": "gift"})
    assert len(topic.server.rest("GET", f"schemas/{topic.name}/schemas")["getSchemaResponses"]) == 3


def test_each_side_is_checked_against_the_versions_of_both(topic: Topic, registry: SchemaRegistryClient) -> None:
    topic.send(typed.AvroSchema(None, avro(NAME)), {"name": "Ann"})
    topic.convert()
    required = {"name": "count", "type": "int"}
    assert_refused(AvroSerializer(registry, json.dumps(avro(NAME, required))), {"name": "", "count": 1}, "has no default")
    registry.register_schema(f"{TOPIC}-value", Schema(json.dumps(avro(NAME, COUNT)), "AVRO"))
    with pytest.raises(pulsar.IncompatibleSchema):
        topic.send(
            typed.AvroSchema(None, avro(NAME, {"name": "count", "type": "string", "default": ""})), {"name": "", "count": ""}
        )


def test_a_producer_is_refused_if_its_schema_is_not_copied(topic: Topic, registry: SchemaRegistryClient, url: str) -> None:
    topic.convert()
    topic.send(typed.AvroSchema(None, avro(NAME)), {"name": "Ann"})
    request(url, "PUT", "mode", {"mode": "READONLY"})
    with pytest.raises(pulsar.IncompatibleSchema):
        topic.send(typed.AvroSchema(None, avro(NAME, COUNT)), {"name": "Bo", "count": 2})
    topic.send(typed.AvroSchema(None, avro(NAME)), {"name": "Cy"})
    assert [AvroDeserializer(registry)(value, CONTEXT) for value in topic.values()] == [{"name": "Ann"}, {"name": "Cy"}]


def test_references_are_expanded(topic: Topic, registry: SchemaRegistryClient) -> None:
    topic.convert()
    registry.register_schema("customer", Schema(json.dumps(avro(NAME, name="Customer")), "AVRO"))
    schema = Schema(
        json.dumps(avro({"name": "by", "type": "Customer"})), "AVRO", [SchemaReference("shop.Customer", "customer", 1)]
    )
    topic.write(AvroSerializer(registry, schema)({"by": {"name": "Ann"}}, CONTEXT))
    whole = typed.AvroSchema(None, avro({"name": "by", "type": avro(NAME, name="Customer")}))
    topic.send(whole, {"by": {"name": "Bo"}})
    assert topic.receive(2, whole) == [{"by": {"name": "Ann"}}, {"by": {"name": "Bo"}}]
    assert registry.get_versions(f"{TOPIC}-value") == [1]


def test_protobuf_from_a_serializer(topic: Topic, registry: SchemaRegistryClient) -> None:
    topic.convert()
    order = order_class()(customer={"name": "Ann"}, at={"seconds": 5})
    topic.write(ProtobufSerializer(type(order), registry)(order, CONTEXT))
    assert topic.receive(1, typed.ProtobufNativeSchema(type(order))) == [order]
    assert topic.decoded(1) == [{"customer": {"name": "Ann"}, "at": "1970-01-01T00:00:05Z"}]


def test_protobuf_from_pulsar_and_the_command_line(topic: Topic, registry: SchemaRegistryClient) -> None:
    topic.convert()
    order = order_class()(customer={"name": "Ann"}, at={"seconds": 5})
    topic.send(typed.ProtobufNativeSchema(type(order)), order)
    assert topic.run("produce", topic.name, text='{"customer": {"name": "Ann"}, "at": "1970-01-01T00:00:05Z"}').returncode == 0
    assert ProtobufDeserializer(type(order), schema_registry_client=registry)(topic.values()[0], CONTEXT) == order
    assert topic.values() == [ProtobufSerializer(type(order), registry)(order, CONTEXT)] * 2


def test_json_in_both_directions(topic: Topic, registry: SchemaRegistryClient) -> None:
    class Order(typed.Record):  # type: ignore[misc]
        count = typed.Integer()

    topic.convert()
    schema = json.dumps({"title": "Order", "type": "object", "properties": {"count": {"type": "integer"}}})
    topic.write(JSONSerializer(schema, registry)({"count": 1}, CONTEXT))
    topic.send(typed.JsonSchema(Order), Order(count=2))
    assert [order.count for order in topic.receive(2, typed.JsonSchema(Order))] == [1, 2]
    read = JSONDeserializer(None, schema_registry_client=registry)
    assert [read(value, CONTEXT) for value in topic.values()] == [{"count": 1}, {"count": 2}]


def test_records_without_a_usable_schema_keep_their_bytes(topic: Topic, registry: SchemaRegistryClient) -> None:
    topic.convert()
    foreign = registry.register_schema("other-value", Schema(json.dumps(avro(NAME)), "AVRO"))
    values = [b"\0" + foreign.to_bytes(4) + b"\x02a", b"\0\x7f\0\0\0", b"text"]
    for value in values:
        topic.write(value)
    assert topic.receive(3) == values
    page = topic.server.rest("GET", f"persistent/{topic.name}/messages?decode=true")
    assert [message.get("decoded") for message in page["messages"]] == [None] * 3


def test_values_that_look_like_headers_cost_no_lookup_each(topic: Topic) -> None:
    def metadata_calls() -> float:
        return sum(metric(topic.server.http, "geminga_metadata_latency_seconds_count"))

    topic.write(*[b"\0\x7f\0\0\0"] * 1000)
    before = metadata_calls()
    assert topic.run("consume", topic.name, "--decode", "--count", "1000").stdout.count("\x7f") == 1000
    assert metadata_calls() - before < 500


def test_tools_write_and_show_avro_as_json(topic: Topic, registry: SchemaRegistryClient) -> None:
    schema = typed.AvroSchema(None, avro(NAME, COUNT))
    topic.write(AvroSerializer(registry, json.dumps(avro(NAME)))({"name": "Ann"}, CONTEXT))
    topic.send(schema, {"name": "Bo", "count": 2})
    refusal = topic.run("produce", topic.name, text='{"name": "Cy"}\n{"name": 5}\n').stderr
    assert "line 2" in refusal and "field 'name': expected string" in refusal and "Published 1 message" in refusal
    expected = [{"name": "Ann"}, {"name": "Bo", "count": 2}, {"name": "Cy", "count": 1}]
    assert topic.decoded(3) == topic.decoded(3, "--subscription", "s") == expected
    assert topic.run("consume", topic.name, "--count", "1").stdout.startswith("\0")


def test_a_subscription_decodes_a_batch(topic: Topic, registry: SchemaRegistryClient) -> None:
    topic.convert()
    serialize, orders = AvroSerializer(registry, json.dumps(avro(NAME))), [{"name": "Ann"}, {"name": "Bo"}]
    topic.write(*(serialize(order, CONTEXT) for order in orders))
    assert topic.decoded(2, "--subscription", "s") == orders


def test_a_first_schema_is_compatible_and_may_have_a_hyphen(topic: Topic, registry: SchemaRegistryClient) -> None:
    definition = json.dumps(avro(NAME) | {"namespace": "db-server.shop"})
    assert registry.test_compatibility(f"{TOPIC}-value", Schema(definition, "AVRO"))
    topic.write(AvroSerializer(registry, definition)({"name": "Ann"}, CONTEXT))
    assert topic.decoded(1) == [{"name": "Ann"}]
