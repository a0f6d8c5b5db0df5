"""TLS, tokens, certificates, permissions and quotas."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from harness.names import TOPICS, payloads
from harness.presets import standalone
from harness.security import token
from harness.server import TLS_PORTS, Server
from harness.waiting import wait_until

from .client import Connections, Http, Nsq, NsqError, command

PERMISSIONS, QUOTA = "namespaces/public/default/permissions", "tenants/public/quota"


@pytest.fixture
def connect(secure: Server) -> Iterator[Connections]:
    with Connections(secure.address) as connections:
        yield connections
    secure.rest("DELETE", QUOTA)


def http_as(server: Server, role: str, **claims: int) -> Http:
    return Http(server.address_of("nsq-http"), token(role, **claims))


def refusal(call: Callable[..., object], *arguments: object, **query: object) -> str:
    """Returns the error code or HTTP status, or nothing after a success."""
    try:
        call(*arguments, **query)
    except NsqError as error:
        return str(error).split()[0]
    return ""


@pytest.mark.parametrize("secret", [token("app"), "-", ""], ids=["token", "certificate", "certificate without AUTH"])
def test_tls(secure: Server, connect: Connections, topic: str, secret: str) -> None:
    bearer = "" if secret == "-" else secret
    tls = secure.tls_context(with_certificate=not bearer)
    client = connect(secret, tls=tls, snappy=not secret)
    assert client.features["auth_required"] and client.identity == (secret and "app")
    client.publish(topic, bytes(500_000))
    Http(f"localhost:{secure.port_of['nsq-https']}", bearer, tls).post("/pub", b"x", topic=topic)
    assert client.subscribe(topic).take(2) == [bytes(500_000), b"x"]


def test_commands_from_before_the_tls_handshake_end_the_connection(connect: Connections) -> None:
    client = connect()
    client.write(command("IDENTIFY", b'{"feature_negotiation":true,"tls_v1":true}') + command("PUB t", b"x"))
    client.socket.settimeout(5)
    assert len(client.until_closed()) == 1


def test_nothing_but_ping_and_lookup_works_without_credentials(secure: Server, connect: Connections) -> None:
    for line in ("PUB t", "MPUB t", "DPUB t 1", "SUB t c"):
        assert refusal(connect().call, line) == "E_AUTH_FIRST"
    for secret in ("-", "admin:guess", token("admin")[:-8] + "A" * 8, token("admin", exp=1000)):
        assert refusal(connect, secret) == "E_AUTH_FAILED"
    http = http_as(secure, "admin")
    http.post("/pub", b"x", topic="t")
    http.headers.clear()
    assert http.get("/ping") == "OK" and refusal(http.post, "/pub", b"x", topic="t") == "401"
    for path in ("/info", "/stats", "/topics", "/channels", "/nodes"):
        assert refusal(http.get, path, topic="t") == "401"


@pytest.mark.parametrize("secret", ["", "-"])
def test_a_lookup_without_a_secret_names_this_broker(secure: Server, connect: Connections, topic: str, secret: str) -> None:
    connect(token("app")).subscribe(topic)
    http, full = Http(secure.address_of("nsq-http"), secret), http_as(secure, "app").get("/lookup", topic=topic)
    assert full["channels"] == ["main"]
    assert http.get("/lookup", topic=topic) == http.get("/lookup", topic="missing") == full | {"channels": []}
    assert refusal(http.get, "/lookup") == "400"
    certified = Http(f"localhost:{secure.port_of['nsq-https']}", secret, secure.tls_context(with_certificate=True))
    assert certified.get("/lookup", topic=topic) == full


def test_no_body_is_awaited_before_login(secure: Server) -> None:
    for size in (100_000, 1 << 40):
        http = Http(secure.address_of("nsq-http"))
        http.headers["Content-Length"] = str(size)
        assert refusal(http.post, "/pub", topic="t") == "401"


def test_a_role_has_only_its_grants(secure: Server, connect: Connections, topic: str) -> None:
    connect(token("writer")).publish(topic, b"allowed")
    consumer = connect(token("reader")).subscribe(topic)
    assert refusal(connect(token("reader")).publish, topic, b"denied") == "E_UNAUTHORIZED"
    assert refusal(connect(token("writer")).subscribe, topic) == "E_UNAUTHORIZED"
    for role, paths in {
        "nobody": "/topic/create",
        "reader": "/pub /mpub",
        "writer": "/topic/empty /channel/create /channel/delete /channel/empty /channel/pause",
        "app": "/topic/delete /topic/pause",
    }.items():
        for path in paths.split():
            assert refusal(http_as(secure, role).post, path, b"denied", topic=topic, channel="main") == "403", path
    for path in ("/stats", "/lookup", "/topics", "/channels", "/nodes"):
        assert refusal(http_as(secure, "nobody").get, path, topic=topic) == "403", path
    assert consumer.take(1) == [b"allowed"] and http_as(secure, "reader").get("/lookup", topic=topic)["producers"]


def test_an_expired_token_stops_open_connections(secure: Server, connect: Connections) -> None:
    expiry = int(time.time()) + 3
    client, http = connect(token("app", exp=expiry)), http_as(secure, "app", exp=expiry)
    http.get("/info")
    assert client.until_closed() == [b"E_AUTH_FAILED"] and time.time() > expiry - 1
    wait_until(lambda: refusal(http.get, "/info") == "401", "the HTTP connection is refused")


def test_a_revocation_stops_open_connections(secure: Server, connect: Connections, topic: str) -> None:
    secure.rest("POST", f"{PERMISSIONS}/changing", ["produce", "consume"])
    http = http_as(secure, "changing")
    wait_until(lambda: not refusal(http.post, "/pub", b"x", topic=topic), "the grant applies")
    producer, consumer = connect(token("changing")), connect(token("changing")).subscribe(topic, ready=0)
    producer.publish(topic, b"x")
    secure.rest("DELETE", f"{PERMISSIONS}/changing")
    assert consumer.until_closed() == [b"E_UNAUTHORIZED"]
    assert (refusal(producer.publish, topic, b"x"), refusal(http.post, "/pub", b"x", topic=topic)) == ("E_UNAUTHORIZED", "403")


def test_a_web_page_cannot_publish(server: Server) -> None:
    http = Http(server.address_of("nsq-http"))
    http.headers["Origin"] = "https://other.example"
    assert refusal(http.post, "/pub", b"x", topic="t") == "403"


def test_password_deadline_and_namespace(binary: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "users").write_text("shop-admin:$apr1$soGxWnah$gRtrHC6hJxyGmvwTNqMIo/\n")  # openssl passwd -apr1 a:b
    monkeypatch.setenv("GEMINGA_STANDALONE_AUTH_HTPASSWD_FILE", str(tmp_path / "users"))
    monkeypatch.setenv("GEMINGA_STANDALONE_BROKER_HANDSHAKE_TIMEOUT_MS", "2000")
    with standalone(binary, tmp_path, "nsq", "--nsq-namespace=shop/main", secure=True) as server:
        server.create_tenant("shop")
        with Nsq(server.address, "shop-admin:a:b") as client, Nsq(server.address) as silent:
            assert silent.until_closed() == [b"E_AUTH_FIRST"]
            client.publish("t", b"x")
        assert server.rest("GET", "persistent/shop/main") == ["persistent://shop/main/t"]
        for secret, status in (("shop-admin:a:b", ""), ("shop-admin:wrong", "401")):
            assert refusal(Http(server.address_of("nsq-http"), secret).get, "/lookup", topic="t") == status
        without_grant = Http(f"localhost:{server.port_of['nsq-https']}", tls=server.tls_context(with_certificate=True))
        assert without_grant.get("/lookup", topic="missing")["producers"]


def test_a_secure_server_requires_tls(binary: str, tmp_path: Path) -> None:
    with Server(binary, tmp_path / "data", flags=["--secure"], ports=["nsq", *TLS_PORTS]) as server:
        assert f"nsq://{server.address}" in server.ready_line.split()
        with pytest.raises(NsqError, match="^E_INVALID TLS is required"):
            Nsq(server.address, "secret", user_agent="plain")


@pytest.mark.parametrize("quota", ["publishRateInMsgs", "dispatchRateInMsgs"])
def test_rate_quota(secure: Server, connect: Connections, topic: str, quota: str) -> None:
    secure.rest("POST", QUOTA, {quota: 20})
    client, began = connect(token("app")).subscribe(topic), time.monotonic()
    for payload in payloads(45):
        client.publish(topic, payload)
        assert client.take(1) == [payload]
    # The first second's worth is a burst. Load cannot break a lower bound.
    assert time.monotonic() - began > 1


def test_connection_quota(secure: Server, connect: Connections, topic: str) -> None:
    secure.rest("POST", QUOTA, {"maxConnections": 1})
    secure.restart()
    with connect(token("app")).subscribe(topic) as first:
        first.publish(topic, b"x")
        assert refusal(connect(token("app")).subscribe, topic) == "E_SUB_FAILED"
        assert refusal(http_as(secure, "app").post, "/pub", b"x", topic=topic) == "429"
    wait_until(lambda: not refusal(connect(token("app")).publish, topic, b"x"), "a connection is admitted again")


@pytest.mark.parametrize("quota", ["backlog", "storage"])
def test_a_full_topic_refuses_messages(secure: Server, connect: Connections, topic: str, quota: str) -> None:
    producer = connect(token("app"))
    producer.publish(topic, b"first")
    if quota == "backlog":
        secure.rest("POST", f"{TOPICS}/{topic}/backlogQuota", {"limitSize": 50_000, "policy": "producer_exception"})
    else:
        secure.rest("POST", QUOTA, {"maxStorageBytes": 50_000})
    wait_until(lambda: refusal(producer.publish, topic, bytes(20_000)) == "E_PUB_FAILED", "a message is refused")
    assert connect(token("app")).subscribe(topic).take(1) == [b"first"]
