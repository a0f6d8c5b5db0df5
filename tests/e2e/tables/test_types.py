"""The columns of Avro, Protobuf and JSON values, as real serializers write them and all engines read them."""

import json
from datetime import date, datetime, time, timezone
from decimal import Decimal
from typing import Any

import pulsar.schema
import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

from e2e.kafka.clients import NOW_MS, Kafka, Record, pulsar_client
from harness.server import Server

from . import engines
from .table import Table

pytestmark = pytest.mark.slow(1)
INSTANT = datetime(2026, 3, 1, 12, 30, 45, 123456, timezone.utc)
IN_MILLISECONDS = INSTANT.replace(microsecond=123000)
ORDER_FILE = """
    name: "shop/order.proto" package: "shop" syntax: "proto3" dependency: "google/protobuf/timestamp.proto"
    enum_type { name: "State" value { name: "NEW" number: 0 } value { name: "PAID" number: 1 } }
    message_type { name: "Line" field { name: "count" number: 1 type: TYPE_SINT32 } }
    message_type {
        name: "Order"
        field { name: "NAME" number: 1 type: TYPE_STRING }
        field { name: "serial" number: 2 type: TYPE_UINT64 }
        field { name: "at" number: 3 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
        field { name: "state" number: 4 type: TYPE_ENUM type_name: ".shop.State" }
        field { name: "lines" number: 5 type: TYPE_MESSAGE type_name: ".shop.Line" label: LABEL_REPEATED }
        field { name: "weights" number: 6 type: TYPE_DOUBLE label: LABEL_REPEATED }
        field { name: "tags" number: 7 type: TYPE_MESSAGE type_name: ".shop.Order.TagsEntry" label: LABEL_REPEATED }
        field { name: "parent" number: 8 type: TYPE_MESSAGE type_name: ".shop.Order" }
        field { name: "card" number: 9 type: TYPE_BYTES oneof_index: 0 }
        field { name: "cash" number: 10 type: TYPE_BOOL oneof_index: 0 }
        oneof_decl { name: "payment" }
        nested_type {
            name: "TagsEntry" options { map_entry: true }
            field { name: "key" number: 1 type: TYPE_INT32 }
            field { name: "value" number: 2 type: TYPE_STRING }
        }
    }
"""


def record(name: str, /, **fields: object) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


def logical(kind: str, name: str, /, **more: object) -> dict[str, object]:
    return {"type": kind, "logicalType": name, **more}


def context(table: Table) -> Any:
    return SerializationContext(table.topic, MessageField.VALUE)


def avro(registry: SchemaRegistryClient, table: Table, schema: object, *values: object) -> list[bytes]:
    serialize = AvroSerializer(registry, json.dumps(schema))
    return [serialize(value, context(table)) for value in values]


def write(kafka: Kafka, table: Table, *values: bytes | None) -> None:
    kafka.write(table.topic, [Record(b"key", value, (), NOW_MS) for value in values])


def test_avro(kafka: Kafka, registry: SchemaRegistryClient, table: Table) -> None:
    local = INSTANT.replace(tzinfo=None)
    node = record("Node", label="string", next=["null", "Node"])
    # The type, the value that is written, and the value that is read if it differs.
    fields: dict[str, tuple[Any, ...]] = {
        "flag": ("boolean", True),
        "small": ("int", -(2**31)),
        "large": ("long", 2**63 - 1),
        "single": ("float", 1.5),
        "ratio": ("double", -0.1),
        "text": ("string", "größe \0 <b>"),
        "blob": ("bytes", b"\0\xff"),
        "digest": ({"type": "fixed", "name": "Digest", "size": 2}, b"\x01\x02"),
        "state": ({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, "PAID"),
        "price": (logical("bytes", "decimal", precision=9, scale=2), Decimal("-1234567.89")),
        "widest": (logical("fixed", "decimal", name="Wide", size=16, precision=38, scale=10), Decimal("9" * 28 + "." + "9" * 10)),
        "wider": (logical("bytes", "decimal", precision=50, scale=3), Decimal("-0.001"), "-0.001"),
        "day": (logical("int", "date"), date(1969, 12, 31)),
        "clock": (logical("int", "time-millis"), time(0, 0, 2), 2000),
        "millis": (logical("long", "timestamp-millis"), IN_MILLISECONDS),
        "micros": (logical("long", "timestamp-micros"), INSTANT),
        "local": (logical("long", "local-timestamp-micros"), local),
        "id": (logical("string", "uuid"), "6ba7b810-9dad-11d1-80b4-00c04fd430c8"),
        "optional": (["null", "long"], 7),
        "either": (
            ["null", "string", "long", record("Point", x="int")],
            {"x": 1},
            {"string": None, "long": None, "Point": {"x": 1}},
        ),
        "counts": ({"type": "map", "values": ["null", "int"]}, {"a": 1, "b": None}, [("a", 1), ("b", None)]),
        "matrix": ({"type": "array", "items": {"type": "array", "items": "int"}}, [[1, 2], []]),
        "lines": (
            {"type": "array", "items": ["null", record("Line", to=record("Place", city="string"))]},
            [{"to": {"city": "Oslo"}}, None],
        ),
        "list": (node, {"label": "a", "next": {"label": "b", "next": None}}, {"label": "a", "next": '{"label":"b","next":null}'}),
    }
    schema = record("All", **{name: kind for name, (kind, *_) in fields.items()})
    written, read = ({name: field[nth] for name, field in fields.items()} for nth in (1, -1))
    emptied: dict[str, Any] = {"optional": None, "either": None, "counts": {}, "matrix": []}
    write(kafka, table, *avro(registry, table, schema, written, written | emptied))
    table.enable()
    second = {name: value for name, value in (read | emptied | {"counts": []}).items() if value is not None}
    assert table.values(2) == [read, second]
    types = table.types()
    assert [types[name] for name in ("price", "day", "millis", "local")] == ["decimal(9, 2)", "date", "timestamptz", "timestamp"]
    # An engine skips files by their statistics.
    for where in ("price < -1234567", "text > 'gr'", "day = '1969-12-31'", "ratio < 0", "widest > 1", "micros > '2026-03-01'"):
        assert len(engines.duckdb(table.address, where)) == 2, where


def test_columns_follow_the_schema(kafka: Kafka, registry: SchemaRegistryClient, table: Table) -> None:
    def version(value: object, **fields: object) -> bytes:
        return avro(registry, table, record("Order", **fields), value)[0]

    write(kafka, table, version({"count": 1, "code": 2, "to": {"x": 3}}, count="int", code="int", to=record("To", x="int")))
    table.enable()
    table.copied(1)
    renamed = record("Order", amount="long")
    renamed["fields"][0]["aliases"] = ["count"]
    write(
        kafka,
        table,
        version({"count": 2**40, "code": "x", "to": {"y": True}}, count="long", code="string", to=record("To", y="boolean")),
        *avro(registry, table, renamed, {"amount": 5}),
        version({"Count": 6, "_offset": 7}, Count="int", _offset="int"),
        version({"count": 8}, count="int"),
        version({"amount": 9}, amount="int"),
        None,
    )
    assert table.values(7) == [
        {"count": 1, "code": 2, "to": {"x": 3, "y": None}},
        {"count": 2**40, "code_string": "x", "to": {"x": None, "y": True}},
        {"count": 5},
        {"Count_int": 6, "_offset_int": 7},
        {"count": 8},
        {"count": 9},
        {"_tombstone": True},
    ]


def test_protobuf(kafka: Kafka, registry: SchemaRegistryClient, table: Table) -> None:
    def order(field_name: str, /, **fields: object) -> Any:
        pool = descriptor_pool.DescriptorPool()
        pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
        pool.Add(text_format.Parse(ORDER_FILE.replace("NAME", field_name), descriptor_pb2.FileDescriptorProto()))
        kind = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
        return ProtobufSerializer(kind, registry)(kind(**fields), context(table))

    same = {"name": "a", "state": "PAID", "lines": [{"count": -3}], "weights": [0.5, 2.0], "card": b""}
    full = order("name", **same, serial=2**64 - 1, at=INSTANT, tags={7: "x"}, parent={"name": "b"})
    unknown_field = order("name") + b"\xf8\x01\x01"
    write(kafka, table, full, order("title", title="renamed", cash=False), unknown_field)
    table.enable()
    defaults = {"name": "", "serial": 0, "state": "NEW", "lines": [], "weights": [], "tags": []}
    assert table.values(3) == [
        same | {"serial": 2**64 - 1, "at": INSTANT, "tags": [(7, "x")], "parent": '{"name":"b"}'},
        defaults | {"name": "renamed", "cash": False},
        defaults | {"_raw": unknown_field},
    ]


def test_json_schema(kafka: Kafka, registry: SchemaRegistryClient, table: Table) -> None:
    properties = {
        "id": {"type": "integer"},
        "at": {"type": "string", "format": "date-time"},
        "note": {"type": ["string", "null"]},
        "prices": {"type": "object", "additionalProperties": {"type": "number"}},
        "any": {"oneOf": [{"type": "string"}, {"type": "array"}]},
        "children": {"type": "array", "items": {"$ref": "#"}},
    }
    serialize = JSONSerializer(json.dumps({"title": "Order", "type": "object", "properties": properties}), registry)
    first = {"id": 1, "at": "2026-03-01T13:30:45.123456+01:00", "note": None, "prices": {"a": 2}, "any": [1], "children": [{}]}
    values = [serialize(value, context(table)) for value in (first, {"id": 2, "other": 1})]
    write(kafka, table, *values)
    table.enable()
    assert table.values(2) == [
        {"id": 1, "at": INSTANT, "prices": [("a", 2.0)], "any": "[1]", "children": ["{}"]},
        {"id": 2, "_raw": values[1]},
    ]


class Order(pulsar.schema.Record):  # type: ignore[misc]
    city = pulsar.schema.String()
    counts = pulsar.schema.Array(pulsar.schema.Long())


@pytest.mark.parametrize("kind", ["Avro", "Json", "String"])
def test_pulsar_schemas(server: Server, table: Table, kind: str) -> None:
    is_record = kind != "String"
    with pulsar_client(server.url) as client:
        schema = getattr(pulsar.schema, f"{kind}Schema")(*[Order] * is_record)
        client.create_producer(table.name, schema=schema).send(Order(city="Oslo", counts=[1, 2]) if is_record else "Oslo")
    table.enable()
    assert table.values(1) == [{"city": "Oslo", "counts": [1, 2]} if is_record else {"value": "Oslo"}]


def test_a_message_that_cannot_be_decoded_keeps_its_bytes(kafka: Kafka, registry: SchemaRegistryClient, table: Table) -> None:
    (good,) = avro(registry, table, record("Order", id="long", to=record("To", city="string")), {"id": 1, "to": {"city": "Oslo"}})
    unknown_id = b"\0\0\0\x10\0abc"
    write(kafka, table, good[:-1], good + b"\0", unknown_id, good)
    table.enable()
    assert table.values(4) == [
        {"_raw": good[:-1], "_error": "the field to.city does not match its schema"},
        {"_raw": good + b"\0", "_error": "the value does not match its schema"},
        {"value": unknown_id},
        {"id": 1, "to": {"city": "Oslo"}},
    ]


def test_a_huge_schema_or_value_harms_only_its_messages(kafka: Kafka, registry: SchemaRegistryClient, table: Table) -> None:
    def framed(schema: object, value: bytes) -> bytes:
        number: int = registry.register_schema(f"{table.topic}-value", Schema(json.dumps(schema), "AVRO"))
        return b"\0" + number.to_bytes(4, "big") + value

    # Each level has ten fields of the level below, which would make 10¹² columns.
    level = record("Level0", leaf="null")
    for depth in range(1, 13):
        level = record(f"Level{depth}", first=level, **{f"f{nth}": f"Level{depth - 1}" for nth in range(9)})
    wide = record("Wide", **{f"f{nth}": "null" for nth in range(2000)})
    endless = framed(record("Nulls", items={"type": "array", "items": "null"}), b"\xfe" + b"\xff" * 7 + b"\x7f\0")
    write(kafka, table, framed(level, b""), framed(wide, b""), endless, framed(record("Small", id="int"), b"\x02"))
    table.enable()
    too_wide = "the schema cannot be used: the table would have more than 1000 columns"
    rows = table.values(4)
    assert [row.get("_error") for row in rows[:2]] == [too_wide] * 2 and rows[2]["_raw"] == endless and rows[3] == {"id": 1}
