"""Requests of the tenant `busy` that are small, and could cost a server much."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count

from e2e.mqtt.clients import Mqtt
from e2e.registry import shapes
from harness.rest import request
from harness.server import Server

NAMESPACE = "busy/ns"
VHOST = "busy%2Fns"
REGISTRY = f"/registry/{NAMESPACE}"
SCHEMA_SIZES = (300, 1000, 3000, 10_000, 30_000)

# Sends one request, and returns the bytes of its body. The server may refuse it.
Send = Callable[[], int]


def send(server: Server, method: str, path: str, body: str) -> int:
    status, answer = request(server.http, method, path, body)
    assert status < 500, f"{method} {path}: {status} {answer}"
    return len(body)


def schema(kind: str, text: str) -> str:
    return json.dumps({"schemaType": kind, "schema": text})


def acl(number: int) -> str:
    return json.dumps([{"resource": "topic", "name": f"t{number}", "role": f"r{number}", "operation": "read"}])


def small_schema(number: int) -> str:
    return schema("AVRO", json.dumps(shapes.record(f"r{number}", "int")))


@contextmanager
def samples(server: Server) -> Iterator[dict[str, Send]]:
    """One request of each kind, to be repeated."""
    post = partial(send, server, "POST")
    numbers = count()

    def policy(pattern: str) -> Send:
        return partial(
            send, server, "PUT", f"/api/policies/{VHOST}/p", json.dumps({"pattern": pattern, "definition": {"max-length": 1}})
        )

    def permission(pattern: str) -> Send:
        body = json.dumps(dict.fromkeys(("configure", "write", "read"), pattern))
        return partial(send, server, "PUT", f"/api/permissions/{VHOST}/user", body)

    def compatibility(subject: str, kind: str, text: str) -> Send:
        return partial(post, f"{REGISTRY}/compatibility/subjects/{subject}/versions/latest", schema(kind, text))

    def delayed() -> int:
        device.try_publish("$delayed/3600/later", bytes(30_000))
        time.sleep(0.001)  # Leaves the interpreter to the measurement.
        return 30_000

    patterns: dict[str, object] = {"patternProperties": {rf"^\w{{5}}{number}$": {} for number in range(300)}}
    post(f"{REGISTRY}/subjects/patterns/versions", schema("JSON", json.dumps(patterns)))
    server.rest("PUT", "tenants/busy/users/user", {"password": "secret"})
    server.rest("POST", "tenants/busy/quota", {"maxStorageBytes": 1_000_000})
    messages = "".join(f"message m{number:05}{{}}" for number in range(10_000))
    with Mqtt(server.address_of("mqtt")) as mqtt:
        device = mqtt.client(login=(NAMESPACE, ""))
        yield {
            "requests that cost nothing": partial(send, server, "GET", f"{REGISTRY}/schemas/types", ""),
            "a policy with 75 lookaheads": policy("".join(rf"(?!\w{{15}}{number})" for number in range(10, 85))),
            "a permission with the heaviest patterns": permission(r"\pL{20}"),
            "a Protobuf package name of 300 kB": compatibility("none", "PROTOBUF", f"package {'p' * 300_000};{messages}"),
            "an import of 4 MB of zeros": partial(post, f"/api/definitions/{VHOST}", json.dumps({"queues": [0] * 1_300_000})),
            "300 `patternProperties`": compatibility("patterns", "JSON", json.dumps(patterns | {"properties": {"a": {}}})),
            "messages to `$delayed`": delayed,
            "new schemas": lambda: post(f"{REGISTRY}/subjects/s{next(numbers)}/versions", small_schema(next(numbers))),
            "new ACLs": lambda: post(f"/admin/v2/namespaces/{NAMESPACE}/acls", acl(next(numbers))),
        }


def generated_schemas(server: Server, shape: str) -> Iterator[Send]:
    """Registers a schema of each size, and compares a similar one with it."""
    for size in SCHEMA_SIZES:
        subject = f"subjects/{shape.replace(' ', '-')}-{size}/versions"
        for variant, path in enumerate((subject, f"compatibility/{subject}/latest")):
            yield partial(send, server, "POST", f"{REGISTRY}/{path}", json.dumps(shapes.body(shape, size, variant)))


def additions(server: Server) -> dict[str, Callable[[int], int]]:
    """Each function adds the record with a given number."""
    post = partial(send, server, "POST")
    send(server, "PUT", f"/api/queues/{VHOST}/q", '{"durable": true}')
    return {
        "ACL": lambda number: post(f"/admin/v2/namespaces/{NAMESPACE}/acls", acl(number)),
        "subject": lambda number: post(f"{REGISTRY}/subjects/s{number}/versions", small_schema(number)),
        "binding": lambda number: post(f"/api/bindings/{VHOST}/e/amq.direct/q/q", json.dumps({"routing_key": str(number)})),
    }
