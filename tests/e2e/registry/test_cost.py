"""Small requests that could take much memory or time."""

import base64
import json
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.error import HTTPError

import pytest

from benchmarks.machine import proc_megabytes
from e2e.amqp.management import Api
from harness.cluster import BROKERS, Cluster
from harness.server import Server

from . import shapes
from .test_api import record, register, request

INVALID = "error 42201"


@pytest.fixture
def bounded_memory(server: Server) -> Iterator[None]:
    """The server's peak memory may rise by 64 MB and ten times the largest body."""
    Path(f"/proc/{server.process.pid}/clear_refs").write_text("5")
    before = proc_megabytes(f"{server.process.pid}/status", "VmHWM")
    yield
    assert proc_megabytes(f"{server.process.pid}/status", "VmHWM") - before < 64 + 10 * 4


def protobuf(package_bytes: int, messages: int) -> dict[str, str]:
    text = f"package {'p' * package_bytes};" + "".join(f"message m{number:05}{{}}" for number in range(messages))
    return {"schemaType": "PROTOBUF", "schema": text}


def json_schema(schema: object) -> dict[str, str]:
    return {"schemaType": "JSON", "schema": json.dumps(schema, separators=(",", ":"))}


def compatibility(url: str, body: object) -> object:
    return request(url, "POST", "compatibility/subjects/s/versions/latest", body)


@pytest.mark.parametrize(
    ("body", "is_valid"),
    [
        (protobuf(300_000, 10_000), False),
        (protobuf(1017, 8192), True),
        (protobuf(1017, 8193), False),
        (protobuf(1, 39_999), True),
        (protobuf(1, 40_000), False),
        (json_schema({"properties": {"p" * 4000: {"allOf": [{}] * 300_000}}}), True),
        (json_schema({"properties": {"p" * 4000: {"allOf": [{"id": str(number)} for number in range(2100)]}}}), False),
        (json_schema({"$id": "i" * 2048}), True),
        (json_schema({"$id": "i" * 2049}), False),
    ],
    ids=range(9),
)
def test_long_names_are_not_copied_without_limit(url: str, bounded_memory: None, body: object, is_valid: bool) -> None:
    assert compatibility(url, body) == ({"is_compatible": True} if is_valid else INVALID)


@pytest.mark.parametrize("kind", ["AVRO", "JSON"])
def test_the_objects_of_a_schema_and_its_references_are_limited(url: str, kind: str) -> None:
    def attempt(subject: str, objects: int, *referenced: str) -> object:
        head = {"type": "fixed", "name": subject, "size": 1} if kind == "AVRO" else {}
        references = [{"name": it, "subject": it, "version": 1} for it in referenced]
        body = {"schemaType": kind, "schema": json.dumps(head | {"notes": [{"": 0}] * (objects - 1)}), "references": references}
        return request(url, "POST", f"subjects/{subject}/versions", body)

    assert attempt("large", 40_001) == INVALID
    assert INVALID not in (attempt("large", 40_000), attempt("small", 1))
    assert attempt("small", 1, "large") == attempt("other", 1, "large") == INVALID


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_pulsar_schema_has_the_same_limit(server: Server, namespace: str, is_nested: bool) -> None:
    def field(number: int, content: bytes) -> bytes:
        size = len(content)
        return bytes([number << 3 | 2, size & 127 | 128, size >> 7 & 127 | 128, size >> 14]) + content

    messages = b"".join(field(4, field(1, b"m%d" % number)) for number in range(10_000))
    descriptors = base64.b64encode(field(1, field(1, b"f") + field(2, b"p" * 1000) + messages)).decode()
    definition = {"fileDescriptorSet": descriptors, "rootMessageTypeName": "m0", "rootFileDescriptorName": "f"}
    body: dict[str, object] = {"type": "PROTOBUF_NATIVE", "schema": json.dumps(definition)}
    if is_nested:
        types = {f"{side}.schema.type": "PROTOBUF_NATIVE" for side in ("key", "value")}
        body = {"type": "KEY_VALUE", "schema": json.dumps({"key": definition, "value": definition}), "properties": types}
    with pytest.raises(HTTPError) as refusal:
        server.rest("POST", f"schemas/{namespace}/t/schema", body)
    assert "Shorten the names" in refusal.value.read().decode()


@pytest.mark.parametrize(("letter", "expected"), [(r"\w", {"is_compatible": True}), (r"\pL", INVALID)])
def test_many_patterns_are_compared_or_refused(url: str, bounded_memory: None, letter: str, expected: object) -> None:
    patterns: dict[str, object] = {f"^{letter}{{5}}{number}$": {} for number in range(300)}
    assert request(url, "POST", "subjects/s/versions", json_schema({"patternProperties": patterns}))["id"] == 1
    assert compatibility(url, json_schema({"patternProperties": patterns, "properties": {"a": {}}})) == expected


@pytest.mark.parametrize(("items", "status"), [([0] * 1_300_000, 413), ([0] * 399_998, 400), ([{}] * 399_998, 400)], ids=range(3))
def test_an_import_of_many_invalid_items_is_refused(
    server: Server, bounded_memory: None, items: list[object], status: int
) -> None:
    found, answer = Api(server.http, "").attempt("POST", "definitions", {"queues": items})
    assert found == status and len(answer.get("not_applied", ())) <= 1000


@pytest.mark.parametrize("shape", shapes.SCHEMAS)
def test_generated_schemas_are_compared_or_refused(url: str, bounded_memory: None, shape: str, long: bool) -> None:
    rng = random.Random(shape)
    for size in (rng.randrange(limit // 2, limit) for limit in ((30, 300, 3000, 15_000) if long else (30, 300))):
        stored = request(url, "POST", f"subjects/s{size}/versions", shapes.body(shape, size, 0))
        answer = request(url, "POST", f"compatibility/subjects/s{size}/versions/latest", shapes.body(shape, size, 1))
        assert (stored == INVALID and size >= 30) or "id" in stored, f"{size}: {stored}"
        assert answer == INVALID or "is_compatible" in answer, f"{size}: {answer}"


def register_concurrently(urls: list[str]) -> None:
    def register_one(number: int) -> object:
        return register(partial(request, urls[number % len(urls)]), f"s{number}", record(f"f{number}"))

    with ThreadPoolExecutor(200) as pool:
        assert set(pool.map(register_one, range(200))) == {(number + 1, 1) for number in range(200)}


def test_simultaneous_registrations_queue(url: str) -> None:
    register_concurrently([url])


@pytest.mark.full
def test_simultaneous_registrations_through_two_brokers_all_succeed(stable_cluster: Cluster) -> None:
    register_concurrently([f"{stable_cluster.http_url(broker)}/registry/public/default" for broker in BROKERS])
