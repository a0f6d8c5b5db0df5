"""TLS, tokens, certificates, permissions, the separation of tenants, and quotas."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path
from urllib.error import HTTPError

import grpc
import pulsar
import pytest

from benchmarks.apache_rocketmq import SHORT_RUN_OPTIONS
from benchmarks.rocketmq_admin import GemingaAdmin
from benchmarks.rocketmq_client import program
from harness.names import TOPICS, payloads, unique
from harness.rest import Admin
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

from .clients import Client, Consumer, Refused, bodies, refused

# Takes a role and optionally a namespace and claims.
Login = Callable[..., Client]


@pytest.fixture
def login(secure: Server) -> Iterator[Login]:
    with ExitStack() as stack:
        yield lambda role, namespace="", **claims: stack.enter_context(Client(secure.address, token(role, **claims), namespace))


@pytest.fixture
def topic(secure: Server) -> str:
    """A topic for all message types."""
    admin, name = GemingaAdmin(secure.rest), unique("topic")
    admin.put(name, "")
    admin.configure(name, check_delay_ms=1, check_interval_ms=1000)
    return name


def can_send(client: Client, topic: str) -> bool:
    with suppress(Refused):
        client.send(topic, b"x")
        return True
    return False


@pytest.mark.parametrize("certificate", [False, True], ids=["token", "certificate"])
def test_tls(secure: Server, topic: str, certificate: bool) -> None:
    files = ["ca.pem", "app.key", "app.pem"] if certificate else ["ca.pem"]
    tls = grpc.ssl_channel_credentials(*((secure.root / name).read_bytes() for name in files))
    with Client(secure.tls_address, "" if certificate else token("app"), tls=tls) as client:
        client.send(topic, bytes(500_000))
        assert bodies(client.consumer(topic, "group").consume(1)) == [bytes(500_000)]


@pytest.mark.full
def test_the_java_client_passes_a_token_and_a_namespace(secure: Server, tmp_path: Path) -> None:
    with program(tmp_path, SHORT_RUN_OPTIONS, "Login", secure.address, secure.create_tenant("java"), token("java-admin")) as java:
        assert "received secret" in java.communicate()[0]
    assert secure.rest("GET", "persistent/java/main/orders/subscriptions") == ["group"]


@pytest.mark.parametrize(
    "secret", ["", "admin", token("admin")[:-8] + "A" * 8, token("admin", exp=1000)], ids=["none", "name", "signature", "expired"]
)
def test_bad_credentials(secure: Server, topic: str, secret: str) -> None:
    with Client(secure.address, secret) as client:
        for call in (client.route, client.check_backs, lambda name: client.send(name, b"x")):
            with refused("UNAUTHORIZED"):
                call(topic)


def test_each_request_of_a_connection_has_its_own_role(login: Login, topic: str) -> None:
    client = login("app")
    client.send(topic, b"x")
    client.headers["authorization"] = login("reader").headers["authorization"]
    assert not can_send(client, topic)
    del client.headers["authorization"]
    assert not can_send(client, topic)


def test_access_ends_when_the_token_expires(login: Login, topic: str) -> None:
    expiry = int(time.time()) + 2
    client = login("app", exp=expiry)
    with refused("UNAUTHORIZED"):
        Consumer(client, topic, "group").receive(1, wait_s=20)
    assert expiry - 1 < time.time() < expiry + 15 and not can_send(client, topic)


def test_a_role_has_only_its_grants(secure: Server, login: Login, topic: str) -> None:
    reader, writer, nobody = login("reader"), login("writer"), login("nobody")
    half, timed = writer.send_half(topic, b"half"), writer.send_delayed(topic, b"timed", 600)
    writer.send(topic, b"allowed")
    consumer = reader.consumer(topic, "group")
    (message,), denied = consumer.receive(1), replace(consumer, client=writer)
    calls: list[Callable[[], object]] = [
        lambda: nobody.route(topic),
        lambda: nobody.route("not-created"),
        lambda: reader.send(topic, b"denied"),
        lambda: reader.send_half(topic, b"denied"),
        lambda: reader.end(topic, half),
        lambda: reader.end(topic, half, "ROLLBACK"),
        lambda: reader.recall(topic, timed),
        lambda: consumer.dead_letter(message),
        lambda: denied.poll(),
        lambda: denied.ack(message),
        lambda: denied.hide(message, 1),
        lambda: denied.dead_letter(message),
    ]
    for call in calls:
        with refused("FORBIDDEN"):
            call()
    consumer.hide(message, 0)
    writer.end(topic, half)
    assert sorted(bodies(consumer.consume(2))) == [b"allowed", b"half"]
    assert "persistent://public/default/not-created" not in secure.rest("GET", TOPICS)


def test_a_grant_on_one_topic_is_enough_for_transactions(secure: Server, login: Login, topic: str) -> None:
    secure.rest("POST", f"{TOPICS}/{topic}/permissions/narrow", ["produce"])
    narrow = login("narrow")
    wait_until(lambda: can_send(narrow, topic), "the grant applies")
    assert not can_send(narrow, "another")
    nobody = login("nobody")
    with ThreadPoolExecutor() as pool, nobody:
        leaked = pool.submit(lambda: next(nobody.check_backs(topic)))
        narrow.send_half(topic, b"half")
        check_backs = narrow.check_backs(topic)
        next(check_backs)
        narrow.end(topic, next(check_backs))
    assert leaked.exception(), "a role without a grant received a half message"
    assert bodies(login("reader").consumer(topic, "group").consume(2)) == [b"x", b"half"]


def test_half_messages_cannot_be_read_or_forged(login: Login, topic: str) -> None:
    client = login("app")
    client.send_half(topic, b"x")
    with refused("ILLEGAL_TOPIC"):
        client.send("__rocketmq-half", b"x")
    with refused("ILLEGAL_TOPIC"):
        Consumer(client, topic, "group").poll(message_queue={"topic": {"name": "__rocketmq-half"}})


def test_a_revocation_stops_open_connections(secure: Server, login: Login, topic: str) -> None:
    path, client = "namespaces/public/default/permissions/changing", login("changing")
    secure.rest("POST", path, ["produce", "consume"])
    wait_until(lambda: can_send(client, "probe"), "the grant applies")
    consumer = client.consumer(topic, "group")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(consumer.receive, 1, wait_s=20)
        consumer.poll()
        secure.rest("DELETE", path)
        wait_until(lambda: not can_send(client, "probe"), "a message is refused")
        login("app").send(topic, b"secret")
        with refused("FORBIDDEN"):
            waiting.result()
    assert bodies(login("app").consumer(topic, "group").consume(1)) == [b"secret"]


def test_tenants_are_separate(secure: Server, login: Login) -> None:
    shop, bank = (login(f"{name}-admin", secure.create_tenant(name)) for name in ("shop", "bank"))
    shop.send("same", b"x")
    with suppress(Refused):
        bank.end("same", shop.send_half("same", b"half"))
    consumer = shop.consumer("same", "group")
    assert not bank.consumer("same", "group").poll() and bodies(consumer.consume(1) + consumer.poll()) == [b"x"]
    with refused("FORBIDDEN"):
        login("shop-admin", "bank/main").send("same", b"x")


@pytest.mark.parametrize("quota", ["publishRateInMsgs", "dispatchRateInMsgs"])
def test_rate_quota(secure: Server, login: Login, quota: str) -> None:
    client = login(*secure.tenant_with_quota(**{quota: 20}))
    consumer, began = client.consumer("orders", "group"), time.monotonic()
    for payload in payloads(45):
        client.send("orders", payload)
    assert bodies(consumer.receive(45)) == payloads(45)
    # The first second's worth is a burst. Load cannot break a lower bound.
    assert time.monotonic() - began > 1


def test_connection_quota(secure: Server, login: Login) -> None:
    account = secure.tenant_with_quota(maxConnections=1)
    first, second = login(*account), login(*account)
    assert can_send(first, "a") and can_send(first, "b")
    with refused("TOO_MANY_REQUESTS"):
        second.send("a", b"x")
    first.close()
    wait_until(lambda: can_send(second, "a"), "a connection is admitted again")


def test_topic_quota(secure: Server, login: Login) -> None:
    client = login(*secure.tenant_with_quota(maxTopics=1))
    client.send("first", b"x")
    with pytest.raises(Refused, match="GM-3011"):
        client.send("second", b"x")


@pytest.mark.parametrize("kind", ["NORMAL", "TRANSACTION"])
def test_storage_quota(secure: Server, login: Login, kind: str) -> None:
    client = login(*secure.tenant_with_quota(maxStorageBytes=50_000))
    client.send("orders", b"first")
    with refused("TOO_MANY_REQUESTS"):
        wait_until(lambda: not client.send("orders", bytes(20_000), message_type=kind), "a message is refused")
    assert bodies(client.consumer("orders", "group").consume(1)) == [b"first"]


def test_backlog_quota(secure: Server, login: Login) -> None:
    client = login("backlog-admin", secure.create_tenant("backlog"))
    secure.rest("POST", "namespaces/backlog/main/backlogQuota", {"limitSize": 50_000, "policy": "producer_exception"})
    client.consumer("orders", "group").poll()
    with refused("TOO_MANY_REQUESTS"):
        wait_until(lambda: not client.send("orders", bytes(20_000)), "a message is refused")
    secure.rest("POST", "persistent/backlog/main/orders/subscription/group/skip_all")
    wait_until(lambda: can_send(client, "orders"), "a message is accepted again")


def test_half_messages_cannot_be_read_past_a_denial(secure: Server, login: Login, topic: str) -> None:
    login("app").send_half(topic, b"secret")
    denial = {"resource": "topic", "name": topic, "role": "reader", "operation": "read", "deny": True}
    secure.rest("POST", "namespaces/public/default/permissions/reader", ["consume"])
    secure.rest("POST", "namespaces/public/default/acls", [denial])
    path = "persistent/public/default/__rocketmq-half/examinemessage?initialPosition=latest"
    with pytest.raises(HTTPError, match="403"):
        Admin(secure.http, token("reader"))("GET", path)
    with closing(pulsar.Client(secure.url, authentication=pulsar.AuthenticationToken(token("reader")))) as client:
        with pytest.raises(pulsar.AuthorizationError):
            client.create_reader("__rocketmq-half", pulsar.MessageId.earliest)
