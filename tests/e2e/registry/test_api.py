"""The routes, statuses and error codes of Confluent's API documentation."""

import base64
import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from harness.cluster import BROKERS, Cluster
from harness.names import unique
from harness.security import token
from harness.server import Server
from harness.waiting import TIMEOUT_S

# Takes a method, a path and optionally a body. Returns the answer, or the error code as text.
Call = Callable[..., Any]


def request(url: str, method: str, path: str, body: object = None, login: str = "") -> Any:
    headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
    if login:
        headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
    data = None if body is None else json.dumps(body).encode()
    try:
        with urlopen(Request(f"{url}/{path}", data, headers, method=method), timeout=TIMEOUT_S) as response:
            return json.load(response)
    except HTTPError as error:
        answer = json.load(error)
        assert str(answer["error_code"]).startswith(str(error.code)) and answer["message"], answer
        return f"error {answer['error_code']}"


@pytest.fixture
def call(url: str) -> Call:
    return partial(request, url)


def record(*fields: str, **more: object) -> dict[str, object]:
    """A field that ends in `?` has a default."""
    described = [{"name": it.rstrip("?"), "type": "int"} | ({"default": 0} if it.endswith("?") else {}) for it in fields]
    return {"schema": json.dumps({"type": "record", "name": "R", "fields": described}), **more}


def register(call: Call, subject: str, body: object) -> Any:
    answer = call("POST", f"subjects/{subject}/versions", body)
    return answer if isinstance(answer, str) else (answer["id"], answer["version"])


def test_a_schema_has_one_id_in_all_subjects_and_survives_a_kill(server: Server, call: Call) -> None:
    schemas = [("a", record("x")), ("a", record("x", "y?")), ("b%2Fc", record("x", "y?")), ("a", record("x"))]
    assert [register(call, *it) for it in schemas] == [(1, 1), (2, 2), (2, 1), (1, 1)]
    server.restart()
    other_notation = {"schema": '\ufeff{"fields": [{"type": {"type": "int"}, "name": "x"}], "name": "R", "type": "record"}'}
    found = call("POST", "subjects/a", other_notation)
    text = '{"type":"record","name":"R","fields":[{"name":"x","type":"int"}]}'
    assert found == {"subject": "a", "version": 1, "id": 1, "guid": found["guid"], "schema": text}
    assert (
        call("GET", "schemas/ids/1") == call("GET", f"schemas/guids/{found['guid']}") == {"guid": found["guid"], "schema": text}
    )
    assert call("GET", "schemas/ids/1/schema") == call("GET", "subjects/a/versions/1/schema") == json.loads(text)
    assert call("GET", "schemas/ids/2/versions") == [{"subject": "a", "version": 2}, {"subject": "b/c", "version": 1}]
    assert [it["id"] for it in call("GET", "schemas?latestOnly=true")] == [2, 2]
    for path, expected in {
        "subjects": ["a", "b/c"],
        "subjects?subjectPrefix=b%2F": ["b/c"],
        "subjects?offset=1&limit=-1": ["b/c"],
        "subjects/a/versions": [1, 2],
        "schemas/ids/2/subjects": ["a", "b/c"],
        "subjects/c/versions": "error 40401",
        "subjects/a/versions/3": "error 40402",
        "subjects/a/versions/0": "error 42202",
        "subjects/:.other:a/versions": "error 42208",
        "schemas/ids/3": "error 40403",
        "exporters": "error 404",
    }.items():
        assert call("GET", path) == expected, path
    assert call("POST", "subjects/a", record("z")) == "error 40403"
    missing = [{"name": "S", "subject": "missing", "version": 1}]
    for invalid in (
        {"schema": "{"},
        {},
        record(schemaType="XML"),
        record(references=missing),
        record(metadata={"sensitive": ["x"]}),
    ):
        assert register(call, "c", invalid) == "error 42201", invalid


@pytest.mark.parametrize(
    ("level", "expected"),
    {
        "NONE": "add remove require drop",
        "BACKWARD": "remove require drop",
        "BACKWARD_TRANSITIVE": "remove drop",
        "FORWARD": "add require drop",
        "FORWARD_TRANSITIVE": "add require",
        "FULL": "require drop",
        "FULL_TRANSITIVE": "",
    }.items(),
)
def test_compatibility_levels(call: Call, level: str, expected: str) -> None:
    assert (call("GET", "config"), call("GET", "config/s")) == ({"compatibilityLevel": "BACKWARD"}, "error 40408")
    assert [register(call, "s", it) for it in (record("a", "b"), record("a", "b?", "c?"))] == [(1, 1), (2, 2)]
    assert call("PUT", "config/s", {"compatibility": level}) == {"compatibility": level}
    changes = {"add": record("a", "b", "d"), "remove": record("b"), "require": record("a", "b", "c"), "drop": record("a")}
    results = {name: call("POST", "compatibility/subjects/s/versions?verbose=true", it) for name, it in changes.items()}
    assert {name for name, result in results.items() if result["is_compatible"]} == set(expected.split())
    assert all(bool(it["messages"]) != it["is_compatible"] for it in results.values())
    assert register(call, "s", changes["add"]) == ((3, 3) if "add" in expected else "error 409")
    assert call("DELETE", "config/s") == {"compatibilityLevel": level}
    assert call("POST", "compatibility/subjects/s/versions/1", changes["require"]) == {"is_compatible": False}
    assert call("GET", "config/s?defaultToGlobal=true") == {"compatibilityLevel": "BACKWARD"}
    assert call("PUT", "config", {"compatibility": "SOME"}) == "error 42203"


def test_soft_and_permanent_deletion(call: Call) -> None:
    user = {"schema": '["null", "R"]', "references": [{"name": "R", "subject": "s", "version": -1}]}
    assert [register(call, *it) for it in [("s", record("a")), ("user", user), ("s", record("a", "b?"))]] == [
        (1, 1),
        (2, 1),
        (3, 2),
    ]
    for method, path, expected in [
        ("DELETE", "subjects/s/versions/2?permanent=true", "error 40407"),
        ("DELETE", "subjects/s/versions/latest", 2),
        ("DELETE", "subjects/s/versions/2", "error 40406"),
        ("GET", "subjects/s/versions", [1]),
        ("GET", "subjects/s/versions?deleted=true", [1, 2]),
        ("GET", "schemas/ids/3/versions", []),
        ("GET", "subjects/s/versions/1/referencedby", [2]),
        ("DELETE", "subjects/s", "error 42206"),
        ("DELETE", "subjects/user?permanent=true", "error 40405"),
        ("DELETE", "subjects/user", [1]),
        ("DELETE", "subjects/user", "error 40404"),
        ("DELETE", "subjects/s", [1]),
        ("GET", "subjects", []),
        ("GET", "subjects?deleted=true", ["s", "user"]),
        ("GET", "schemas/ids/2/schema", ["null", "R"]),
        ("DELETE", "subjects/s?permanent=true", "error 42206"),
        ("DELETE", "subjects/user?permanent=true", [1]),
        ("GET", "schemas/ids/2", "error 40403"),
    ]:
        assert call(method, path) == expected, (method, path)
    assert register(call, "s", record("a")) == (1, 3)
    assert (call("DELETE", "subjects/s"), call("DELETE", "subjects/s?permanent=true")) == ([3], [1, 2, 3])
    assert register(call, "s", record("a")) == (4, 1)


def test_modes(call: Call) -> None:
    assert (call("GET", "mode"), call("GET", "mode/s")) == ({"mode": "READWRITE"}, "error 40409")
    assert register(call, "s", record("a", id=7)) == "error 42205"
    assert call("PUT", "mode", {"mode": "IMPORT"}) == {"mode": "IMPORT"}
    imports = [
        record("b", id=9, version=5),
        record("a", id=7, version=2),
        record("c", id=7),
        record("c", id=8, version=2),
        record("c"),
    ]
    assert [register(call, "s", it) for it in imports] == [(9, 5), (7, 2), *["error 42205"] * 3]
    call("PUT", "mode", {"mode": "READONLY"})
    assert (register(call, "s", record("b")), register(call, "s", record("b", "c?"))) == ((9, 5), "error 42205")
    assert [call("DELETE", "subjects/s"), call("PUT", "mode/s", {"mode": "IMPORT"})] == ["error 42205"] * 2
    call("PUT", "mode/s", {"mode": "READWRITE"})
    assert register(call, "s", record("b", "c?")) == (10, 6)
    assert call("PUT", "mode", {"mode": "OTHER"}) == "error 42204"


def test_a_registry_ends_with_its_namespace(server: Server, namespace: str, call: Call) -> None:
    register(call, "s", record("a"))
    server.rest("DELETE", f"namespaces/{namespace}")
    assert call("GET", "subjects") == "error 404"
    server.rest("PUT", f"namespaces/{namespace}")
    assert (call("GET", "subjects?deleted=true"), call("GET", "schemas/ids/1")) == ([], "error 40403")


def test_a_subject_needs_the_permissions_of_its_topic(secure: Server) -> None:
    tenant = unique("tenant")
    namespace = secure.create_tenant(tenant)
    secure.rest("PUT", f"tenants/{tenant}/users/alice", {"password": "secret"})
    for role, topic, action in [("alice", "orders", "produce"), ("bob", "orders", "consume"), ("carol", "other", "produce")]:
        secure.rest("POST", f"persistent/{namespace}/{topic}/permissions/{role}", [action])
    logins = ["alice:secret", f"any:{token('bob')}", f"any:{token('carol')}", f"any:{token('stranger')}", "alice:wrong"]
    alice, bob, carol, stranger, unknown = (partial(request, f"{secure.http}/registry/{namespace}", login=it) for it in logins)
    assert [register(it, "orders-value", record("a")) for it in (bob, carol, alice)] == ["error 403", "error 403", (1, 1)]
    assert [register(it, "shared", record("b")) for it in (bob, carol)] == ["error 403", (2, 1)]
    listed = [it("GET", "subjects") for it in (bob, carol, stranger, unknown)]
    assert listed == [["orders-value", "shared"], ["shared"], "error 403", "error 401"]
    assert "schema" in bob("GET", "schemas/ids/1") and carol("GET", "schemas/ids/1") == "error 403"
    assert [alice("DELETE", "subjects/orders-value"), alice("PUT", "config", {"compatibility": "NONE"})] == ["error 403"] * 2


def test_concurrent_registrations_through_two_brokers_agree(stable_cluster: Cluster) -> None:
    calls = [partial(request, f"{stable_cluster.http_url(broker)}/registry/public/default") for broker in BROKERS]
    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(lambda n: register(calls[n % 2], f"s{n % 3}", record(f"f{n // 6}?")), range(48)))
    assert not [it for it in results if isinstance(it, str)]
    ids = [{schema_id for schema_id, _ in results[start : start + 6]} for start in range(0, 48, 6)]
    assert sorted(map(sorted, ids)) == [[number] for number in range(1, 9)]
    assert [calls[0]("GET", f"subjects/s{number}/versions") for number in range(3)] == [list(range(1, 9))] * 3
