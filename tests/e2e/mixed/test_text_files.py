"""Imports and uploads take files as people save them, and one that reads nothing fails."""

import json
from pathlib import Path

import pytest

from harness.names import unique
from harness.processes import capture
from harness.rest import request
from harness.server import Server


def admin(server: Server, *arguments: str | Path) -> tuple[int, str]:
    return capture(server.binary, "admin", *map(str, arguments), "--http", server.http)


def saved(directory: Path, name: str, content: bytes) -> Path:
    (directory / name).write_bytes(content)
    return directory / name


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_changes_nothing(server: Server, tmp_path: Path, encoding: str) -> None:
    namespace = server.create_tenant(unique("tenant"))
    queue = unique("queue")
    definitions = json.dumps({"queues": [{"vhost": "/", "name": queue, "durable": True}]})
    assert request(server.http, "POST", "/api/definitions", definitions.encode(encoding))[0] == 204
    assert request(server.http, "GET", f"/api/queues/%2F/{queue}")[0] == 200
    acls = saved(tmp_path, "acl", "user a\r\ntopic read é/#\r\n".encode(encoding))
    assert admin(server, "acls", "import-mosquitto", namespace, acls)[0] == 0
    assert [(it["role"], it["name"]) for it in server.rest("GET", f"namespaces/{namespace}/acls")] == [("a", "é/#")]
    schema = saved(tmp_path, "order.proto", 'syntax = "proto3";\r\nmessage Order {}\r\n'.encode(encoding))
    assert admin(server, "subjects", "upload", namespace, "orders-value", schema)[0] == 0


@pytest.mark.parametrize(
    ("body", "reason"),
    [("", "none of the sections"), ("{}", "none of the sections"), ('{"queus": [{}]}', "queus"), ('{\n"queues": [,]}', "line 2")],
)
def test_definitions_without_a_known_section_are_refused(server: Server, body: str, reason: str) -> None:
    status, answer = request(server.http, "POST", "/api/definitions", body)
    assert status == 400 and reason in answer, answer


@pytest.mark.parametrize(
    ("content", "is_imported", "said"),
    [
        (b"# caf\xe9\nuser a\ntopic b\n", True, "Added 1 ACL"),
        (b"user a\ntopic caf\xe9\n", False, "line 2: it is not valid UTF-8"),
        (b"user a\ntopic b\ntopic read c/#/d\n", False, "line 3"),
        (b"# only a comment\n", False, "nothing to import"),
        (b"topic anonymous\n", False, "no rule to import"),
    ],
)
def test_an_acl_file(server: Server, tmp_path: Path, content: bytes, is_imported: bool, said: str) -> None:
    status, output = admin(
        server, "acls", "import-mosquitto", server.create_tenant(unique("tenant")), saved(tmp_path, "a", content)
    )
    assert (status == 0) == is_imported and said in output, output


def test_a_bound_of_a_json_schema_must_be_a_number(server: Server, tmp_path: Path) -> None:
    schema = saved(tmp_path, "a.json", b'{"properties": {"age": {"maximum": "120"}}}')
    status, output = admin(server, "subjects", "upload", "public/default", unique("subject"), schema, "--type=json")
    assert status and "'#/properties/age', maximum must be a number" in output, output
