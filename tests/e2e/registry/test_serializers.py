"""Confluent's serializers write and read records with references, and meet accepted and refused changes."""

import json
from typing import Any

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2
from google.protobuf.json_format import MessageToDict

from e2e.kafka.clients import NOW_MS, Kafka, Record

TOPIC = "orders"
CONTEXT = SerializationContext(TOPIC, MessageField.VALUE)
CUSTOMER_FILE = """
    name: "shop/customer.proto" package: "shop" syntax: "proto3"
    message_type { name: "Customer" field { name: "name" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL } }
"""
# A record names its message by position, and the entry of the map counts.
ORDER_FILE = """
    name: "shop/order.proto" package: "shop" syntax: "proto3"
    dependency: ["shop/customer.proto", "google/protobuf/timestamp.proto"]
    message_type {
        name: "Events"
        field { name: "tags" number: 1 type: TYPE_MESSAGE type_name: ".shop.Events.TagsEntry" label: LABEL_REPEATED }
        nested_type {
            name: "Order"
            field { name: "customer" number: 1 type: TYPE_MESSAGE type_name: ".shop.Customer" label: LABEL_OPTIONAL }
            field { name: "at" number: 2 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" label: LABEL_OPTIONAL }
            FIELD
        }
        nested_type {
            name: "TagsEntry" options { map_entry: true }
            field { name: "key" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }
            field { name: "value" number: 2 type: TYPE_STRING label: LABEL_OPTIONAL }
        }
    }
"""


def round_trip(kafka: Kafka, url: str, values: list[bytes], deserializer: Any) -> list[Any]:
    """Reads the values with a client that has cached nothing."""
    kafka.write(kafka.topic(name=TOPIC), [Record(None, value, (), NOW_MS) for value in values])
    with SchemaRegistryClient({"url": url}) as registry:
        read = deserializer(registry)
        return [read(record.value, CONTEXT) for record in kafka.read(TOPIC)]


def assert_refused(serializer: Any, value: object, reason: str) -> None:
    with pytest.raises(SchemaRegistryError, match=reason) as raised:
        serializer(value, CONTEXT)
    assert (raised.value.http_status_code, raised.value.error_code) == (409, 409)


def test_avro(kafka: Kafka, registry: SchemaRegistryClient, url: str) -> None:
    def record(name: str, *fields: dict[str, object]) -> str:
        return json.dumps({"type": "record", "name": name, "namespace": "shop", "fields": fields})

    def serializer(*fields: dict[str, object]) -> Any:
        text = record("Order", {"name": "customer", "type": "Customer"}, *fields)
        return AvroSerializer(registry, Schema(text, "AVRO", [SchemaReference("shop.Customer", "customer", 1)]))

    registry.register_schema("customer", Schema(record("Customer", {"name": "name", "type": "string"}), "AVRO"))
    first, second = {"customer": {"name": "Ann"}}, {"customer": {"name": "Bo"}, "count": 2}
    values = [serializer()(first, CONTEXT)]
    assert_refused(serializer({"name": "count", "type": "int"}), second, "'count' is not written and has no default")
    values.append(serializer({"name": "count", "type": "int", "default": 1})(second, CONTEXT))
    assert round_trip(kafka, url, values, AvroDeserializer) == [first, second]
    assert registry.get_versions(f"{TOPIC}-value") == [1, 2]


def test_json_schema(kafka: Kafka, registry: SchemaRegistryClient, url: str) -> None:
    def serializer(**properties: object) -> Any:
        properties["customer"] = {"$ref": "customer.json"}
        text = json.dumps({"title": "Order", "type": "object", "properties": properties, "additionalProperties": False})
        return JSONSerializer(Schema(text, "JSON", [SchemaReference("customer.json", "customer", 1)]), registry)

    registry.register_schema("customer", Schema('{"type": "object", "properties": {"name": {"type": "string"}}}', "JSON"))
    first, second = {"customer": {"name": "Ann"}}, {"customer": {"name": "Bo"}, "count": 2}
    values = [serializer()(first, CONTEXT), serializer(count={"type": "integer"})(second, CONTEXT)]
    assert_refused(serializer(count={"type": "string"}), first, "properties/count")
    assert round_trip(kafka, url, values, lambda client: JSONDeserializer(None, schema_registry_client=client)) == [first, second]


def order_class(count_type: str = "") -> Any:
    field = f'field {{ name: "count" number: 3 type: {count_type} label: LABEL_OPTIONAL }}' if count_type else ""
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    for text in (CUSTOMER_FILE, ORDER_FILE.replace("FIELD", field)):
        pool.AddSerializedFile(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()).SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Events.Order"))


def test_protobuf(kafka: Kafka, registry: SchemaRegistryClient, url: str) -> None:
    old, new, changed = order_class(), order_class("TYPE_INT32"), order_class("TYPE_STRING")
    orders = [old(customer={"name": "Ann"}, at={"seconds": 5}), new(customer={"name": "Bo"}, count=2)]
    values = [ProtobufSerializer(type(order), registry)(order, CONTEXT) for order in orders]
    assert_refused(ProtobufSerializer(changed, registry), changed(), "written as int32 but read as string")
    read = round_trip(kafka, url, values, lambda client: ProtobufDeserializer(new, schema_registry_client=client))
    assert list(map(MessageToDict, read)) == list(map(MessageToDict, orders))
    # The serializer has registered the imported file as a descriptor. Its text is the same schema.
    text = Schema('syntax = "proto3"; package shop; /* A person. */ message Customer { string name = 1; }', "PROTOBUF")
    assert registry.lookup_schema("shop/customer.proto", text).version == 1
    assert registry.get_referenced_by("shop/customer.proto", 1) == [2, 3]
