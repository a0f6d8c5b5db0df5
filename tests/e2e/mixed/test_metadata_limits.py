"""The quotas for a tenant's metadata, and the limits of its patterns."""

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random
from urllib.error import HTTPError

import pytest

from e2e.amqp.clients import PRECONDITION_FAILED, Amqp
from e2e.amqp.management import ALL, Api
from e2e.registry.test_api import request
from harness.names import unique
from harness.rest import Admin
from harness.server import Server

QUOTA = 30_000
PADDING = "x" * 900


@contextmanager
def refused(status: int, code: str) -> Iterator[None]:
    with pytest.raises(HTTPError) as raised:
        yield
    assert (raised.value.code, code in raised.value.read().decode()) == (status, True)


def acl(name: str, role: str = "app") -> dict[str, str]:
    return {"resource": "topic", "pattern": "prefixed", "name": name, "role": role, "operation": "read"}


def avro(number: int) -> str:
    return json.dumps({"type": "record", "name": f"r{number}{PADDING}", "fields": []})


def usage(server: Server, namespace: str) -> dict[str, int]:
    return dict(server.rest("GET", f"tenants/{namespace.split('/')[0]}/usage"))


def test_a_new_tenant_has_default_quotas_that_an_update_keeps(server: Server) -> None:
    tenant = unique("tenant")
    namespace = server.create_tenant(tenant)
    record = server.rest("GET", f"tenants/{tenant}")
    assert set(record) == {"adminRoles", "allowedClusters"}
    server.rest("POST", f"tenants/{tenant}", record)
    server.rest("POST", f"tenants/{tenant}/quota", {"maxTopics": 1})
    used = usage(server, namespace)
    assert (used["namespaces"], used["maxNamespaces"], used["maxMetadataBytes"]) == (1, 10_000, 256 << 20)


def test_concurrent_creations_stop_at_the_namespace_quota(server: Server) -> None:
    tenant = server.tenant_with_quota(maxNamespaces=40)[1].split("/")[0]

    def create(number: int) -> int:
        try:
            server.rest("PUT", f"namespaces/{tenant}/n{number}")
        except HTTPError as error:
            assert "GM-3014" in error.read().decode()
            return error.code
        return 204

    with ThreadPoolExecutor(50) as pool:
        assert sorted(pool.map(create, range(50))) == [204] * 39 + [409] * 11
    with refused(409, "already exists"):
        server.rest("PUT", f"namespaces/{tenant}/main")
    server.rest("DELETE", f"namespaces/{tenant}/main")
    assert create(50) == 204


WRITES: dict[str, Callable[[Admin, str, int], object]] = {
    "schemas": lambda rest, name, nth: rest("POST", f"schemas/{name}/t{nth}/schema", {"type": "AVRO", "schema": avro(nth)}),
    "acls": lambda rest, name, nth: rest("POST", f"namespaces/{name}/acls", [acl(f"{nth}{PADDING}")]),
    "users": lambda rest, name, nth: rest("PUT", f"tenants/{name.split('/')[0]}/users/u{nth}", {"password": "secret"}),
    "policies": lambda rest, name, nth: rest("PUT", f"namespaces/{name}/properties", {str(nth): PADDING}),
    "namespaces": lambda rest, name, nth: rest("PUT", f"namespaces/{name}{nth}"),
    "topics": lambda rest, name, nth: rest("PUT", f"persistent/{name}/t{nth}", {"a": PADDING, "b": PADDING}),
}


@pytest.mark.parametrize("kind", WRITES)
def test_writes_stop_at_the_metadata_quota(server: Server, kind: str) -> None:
    _, namespace = server.tenant_with_quota(maxMetadataBytes=QUOTA)
    with refused(409, "GM-3015"):
        for number in range(100):
            WRITES[kind](server.rest, namespace, number)
    # A schema's list of versions is counted after its write.
    assert QUOTA - 2500 < usage(server, namespace)["metadataBytes"] <= QUOTA + 200


def test_a_deletion_makes_room_for_subjects(server: Server) -> None:
    _, namespace = server.tenant_with_quota(maxMetadataBytes=QUOTA)

    def register(number: int) -> object:
        return request(url, "POST", f"subjects/s{number}/versions", {"schema": avro(number)})

    url = f"{server.http}/registry/{namespace}"
    first_refused = next(number for number in range(100) if register(number) == "error 42205")
    assert QUOTA - 2500 < usage(server, namespace)["metadataBytes"] <= QUOTA
    for query in ("", "?permanent=true"):
        assert request(url, "DELETE", f"subjects/s0{query}") == [1]
    assert register(first_refused) != "error 42205"


def test_declarations_count_and_a_full_tenant_can_still_revoke(server: Server) -> None:
    _, namespace = server.tenant_with_quota(maxMetadataBytes=QUOTA)
    user = f"tenants/{namespace.split('/')[0]}/users/eve"
    server.rest("PUT", user, {"password": "old"})
    server.rest("POST", f"namespaces/{namespace}/acls", [acl("a", "eve")])
    with Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel(virtual_host=namespace)
        queue = channel.queue()
        with channel.refused(PRECONDITION_FAILED):
            for number in range(100):
                channel.queue_bind(queue, "amq.direct", f"{number}{PADDING[:200]}")
        assert QUOTA - 1000 < usage(server, namespace)["metadataBytes"] <= QUOTA + 200
        server.rest("POST", f"tenants/{namespace.split('/')[0]}/quota", {"maxMetadataBytes": 1})
        server.rest("POST", user, {"password": "new"})
        assert server.rest("POST", f"namespaces/{namespace}/acls/remove", [acl("a", "eve")]) == [acl("a", "eve")]
        channel.publish(channel.queue(queue), b"x")
        assert channel.queue_delete(queue).method.message_count == 1
    assert usage(server, namespace)["metadataBytes"] < 3000


def test_a_full_tenant_can_narrow_rights_but_not_add_any(server: Server) -> None:
    _, namespace = server.tenant_with_quota()
    tenant = f"tenants/{namespace.split('/')[0]}"
    permission = f"permissions/{namespace.replace('/', '%2F')}/eve"
    api = Api(server.http, "")
    server.rest("PUT", f"{tenant}/users/eve", {"password": "secret"})
    api("PUT", permission, ALL)
    server.rest("POST", f"{tenant}/quota", {"maxMetadataBytes": 1})
    api("PUT", permission, ALL | {"read": "^only-this$"})
    assert api("GET", permission)["read"] == "^only-this$"
    server.rest("POST", f"namespaces/{namespace}/acls", [acl("secret") | {"deny": True}])
    with refused(409, "GM-3015"):
        server.rest("POST", f"namespaces/{namespace}/acls", [acl("open")])


def test_concurrent_acls_and_grants_are_all_stored_and_end_with_their_namespace(server: Server) -> None:
    path = f"namespaces/{server.create_tenant(unique('tenant'))}"

    def add(number: int) -> None:
        server.rest("POST", f"{path}/acls", [acl(str(number))])
        server.rest("POST", f"{path}/permissions/role{number}", ["produce"])

    with ThreadPoolExecutor(100) as pool:
        list(pool.map(add, range(100)))
    assert len(server.rest("GET", f"{path}/acls")) == 200
    server.rest("DELETE", path)
    with refused(412, "no ACLs"):
        server.rest("PUT", path, {"acls": [acl("a")]})
    server.rest("PUT", path)
    assert server.rest("GET", f"{path}/acls") == []


@pytest.mark.parametrize(
    "pattern",
    ["".join(rf"(?!\w{{15}}{number})" for number in range(10, 85)), "a{4951}", r"(?i)[[[a-\x{10FFFF}]b]c]"],
    ids=["lookaheads", "repeats", "case folding"],
)
def test_an_expensive_pattern_is_refused_and_not_stored(server: Server, pattern: str) -> None:
    api = Api(server.http, "")
    name = api.new_user().user
    for path, body in (
        (f"policies/%2F/{name}", {"pattern": pattern, "definition": {"max-length": 1}}),
        (f"permissions/%2F/{name}", ALL | {"read": pattern}),
    ):
        status, answer = api.attempt("PUT", path, body)
        assert (status, "GM-3016" in answer["reason"], api.status("GET", path)) == (400, True, 404)


def test_the_policies_of_a_virtual_host_have_a_limit_of_weight_together(server: Server) -> None:
    api = Api(server.http, "")
    policies = f"policies/{server.create_tenant(unique('tenant')).replace('/', '%2F')}"
    for number in [*range(20), 0]:
        api("PUT", f"{policies}/p{number}", {"pattern": "a{4950}", "definition": {"max-length": 1}})
    status, answer = api.attempt("PUT", f"{policies}/more", {"pattern": ".*", "definition": {"max-length": 1}})
    assert (status, "GM-3016" in answer["reason"], len(api("GET", policies))) == (400, True, 20)


def test_a_policy_that_hides_slow_ones_is_deleted_after_them(server: Server) -> None:
    api = Api(server.http, "")
    vhost = server.create_tenant(unique("tenant")).replace("/", "%2F")
    patterns = {"top": ".*"} | {f"slow{number}": f"[ab]*a[ab]{{{20 + number}}}(?<!x)c" for number in range(20)}
    for name, pattern in patterns.items():
        api("PUT", f"policies/{vhost}/{name}", {"pattern": pattern, "priority": int(name == "top"), "definition": {"expires": 9}})
    names = ["".join(Random(seed).choices("ab", k=250)) for seed in range(300)]
    api("POST", f"definitions/{vhost}", {"exchanges": [{"name": name, "type": "direct"} for name in names]})
    status, answer = api.attempt("DELETE", f"policies/{vhost}/top")
    assert (status, "GM-3016" in answer["reason"], len(api("GET", f"policies/{vhost}"))) == (400, True, 21)
    for name in reversed(patterns):
        api("DELETE", f"policies/{vhost}/{name}")


def test_heavy_policies_reach_queues_and_exchanges_also_after_a_restart(server: Server) -> None:
    """Together they are too heavy to be matched on the threads that serve clients."""
    api = Api(server.http, "")
    prefix = unique("heavy")
    names = [api.policy(f"^{prefix}-{number}|^a{{3000}}", {"max-length": 1}) for number in range(2)]
    api("PUT", f"queues/%2F/{prefix}-0", {"durable": True})
    api("PUT", f"exchanges/%2F/{prefix}-1", {"type": "direct", "durable": True})
    for _ in range(2):
        assert [api("GET", path)["policy"] for path in (f"queues/%2F/{prefix}-0", f"exchanges/%2F/{prefix}-1")] == names
        server.restart()
