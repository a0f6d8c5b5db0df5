"""The Schema Registry: all three formats, a reference, deleted versions, levels and modes, and a topic with conversion."""

import json
from typing import Any

import pulsar

from e2e.kafka.clients import Kafka, Record, sasl_plain
from harness.rest import call, request

from .. import traffic
from ..deployment import Deployment
from ..documents import assert_contains

FIELDS = [{"name": name, "type": "string", "default": ""} for name in ("text", "note", "region")]
ORDERS = [{"type": "record", "name": "Order", "fields": FIELDS[:count]} for count in (1, 2, 3)]
MONEY = 'syntax = "proto3"; message Money { int64 cents = 1; }'
INVOICE = 'syntax = "proto3"; import "money.proto"; message Invoice { Money total = 1; }'
READ_BACK = [
    "subjects",
    "subjects?deleted=true",
    "subjects/orders-value/versions/1",
    "subjects/invoice/versions/1",
    "subjects/money/versions/1/referencedby",
    "subjects/hidden/versions/1?deleted=true",
    "config",
    "config/orders-value",
    "mode/money",
]


def registry(server: Deployment, name: str, method: str, path: str, body: object = None) -> Any:
    return call(server.http, method, f"/registry/{name}/main/{path}", body)


def register(server: Deployment, name: str, subject: str, schema: str, **fields: object) -> int:
    return int(registry(server, name, "POST", f"subjects/{subject}/versions", {"schema": schema, **fields})["id"])


def write(server: Deployment, name: str) -> dict[str, Any]:
    namespace = traffic.create_namespace(server, name)
    first, _ = (register(server, name, "orders-value", json.dumps(schema)) for schema in ORDERS[:2])
    register(server, name, "money", MONEY, schemaType="PROTOBUF")
    reference = {"name": "money.proto", "subject": "money", "version": 1}
    register(server, name, "invoice", INVOICE, schemaType="PROTOBUF", references=[reference])
    register(server, name, "hidden", '{"type": "object"}', schemaType="JSON")
    last = register(server, name, "removed", '"long"')
    for path in ("hidden", "removed", "removed?permanent=true"):
        registry(server, name, "DELETE", f"subjects/{path}")
    registry(server, name, "PUT", "config", {"compatibility": "NONE"})
    registry(server, name, "PUT", "config/orders-value", {"compatibility": "FULL_TRANSITIVE"})
    registry(server, name, "PUT", "mode/money", {"mode": "READONLY"})
    with Kafka(server.addresses["kafka"], **sasl_plain(namespace)) as kafka:
        kafka.write(kafka.topic(1, "orders"), [Record(None, b"\0" + first.to_bytes(4, "big") + b"\x06old")])
    server.rest("POST", f"persistent/{namespace}/orders/schemaConversion", True)
    check_conversion(server, name)
    return {"first": first, "last": last, "answers": {path: registry(server, name, "GET", path) for path in READ_BACK}}


def check_conversion(server: Deployment, name: str) -> None:
    with traffic.connect(server.url) as client:
        schema = pulsar.schema.AvroSchema(None, ORDERS[1])
        reader = client.create_reader(f"{name}/main/orders-partition-0", pulsar.MessageId.earliest, schema)
        assert reader.read_next(traffic.TIMEOUT_MS).value() == {"text": "old", "note": ""}


def check(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    for path, answer in saved["answers"].items():
        assert_contains(registry(server, name, "GET", path), answer, path)
    assert register(server, name, "orders-value", json.dumps(ORDERS[0])) == saved["first"]
    assert register(server, name, "orders-value", json.dumps(ORDERS[2])) == saved["last"] + 1
    incompatible = json.dumps({"schema": '"int"'})
    assert request(server.http, "POST", f"/registry/{name}/main/subjects/orders-value/versions", incompatible)[0] == 409
    check_conversion(server, name)


after_upgrade = after_restart = check
