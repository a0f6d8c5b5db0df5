"""TLS, tokens, certificates, permissions, the separation of tenants, and quotas."""

import time
from collections.abc import Iterator
from contextlib import suppress
from urllib.error import HTTPError

import pytest

from harness.names import payloads
from harness.rest import Admin
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

from .clients import BAD_CREDENTIALS, FIRST_ERROR, NOT_AUTHORIZED, QUOTA_EXCEEDED, Client, Mqtt, Refused, will


@pytest.fixture
def mqtt(secure: Server) -> Iterator[Mqtt]:
    with Mqtt(secure.address) as clients:
        yield clients


def role(name: str, user: str = "device") -> tuple[str, str]:
    return user, token(name)


def try_connect(mqtt: Mqtt, login: tuple[str, str]) -> Client | None:
    with suppress(Refused):
        return mqtt.client(login=login)
    return None


@pytest.mark.parametrize("websocket", [False, True], ids=["tcp", "websocket"])
@pytest.mark.parametrize("certificate", [False, True], ids=["token", "certificate"])
def test_tls(secure: Server, topic: str, version: int, websocket: bool, certificate: bool) -> None:
    with Mqtt(secure.tls_address, tls=secure.tls_context(certificate)) as mqtt:
        client = mqtt.client(version=version, websocket=websocket, login=None if certificate else role("app"))
        client.subscribe(topic).publish(topic, b"small", bytes(40_000))
        assert client.receive(2) == [b"small", bytes(40_000)]


@pytest.mark.parametrize(
    "secret",
    ["", token("admin")[:-8] + "A" * 8, token("admin", exp=1000), token("nobody")],
    ids=["none", "signature", "expired", "no grant"],
)
def test_bad_credentials(mqtt: Mqtt, version: int, secret: str) -> None:
    with pytest.raises(Refused, match=f"{BAD_CREDENTIALS}|{NOT_AUTHORIZED}"):
        mqtt.client(version=version, login=("device", secret) if secret else None)


def test_an_expiring_token_disconnects(mqtt: Mqtt) -> None:
    expiry = int(time.time()) + 2
    if client := try_connect(mqtt, ("device", token("app", exp=expiry))):
        client.await_disconnect()
    assert time.time() > expiry - 1


def test_a_role_has_only_its_grants(mqtt: Mqtt, topic: str) -> None:
    reader, writer = mqtt.client(login=role("reader")).subscribe(topic), mqtt.client(login=role("writer"))
    assert writer.try_subscribe(topic) == writer.try_subscribe(f"$share/group/{topic}") == NOT_AUTHORIZED
    assert mqtt.client(version=4, login=role("writer")).try_subscribe(topic) == FIRST_ERROR
    assert reader.try_publish(topic, b"denied") == NOT_AUTHORIZED
    # MQTT 3.1.1 has no negative acknowledgement.
    old = mqtt.client(version=4, login=role("reader"))
    old.paho.publish(topic, b"denied", qos=1)
    old.await_disconnect()
    with pytest.raises(Refused, match=str(NOT_AUTHORIZED)):
        mqtt.client(login=role("reader"), will=will(topic))
    writer.publish(topic, b"allowed")
    assert reader.receive(1) == [b"allowed"]


def test_a_revocation_disconnects_a_subscriber(secure: Server, mqtt: Mqtt, topic: str) -> None:
    path = "namespaces/public/default/permissions/changing"
    secure.rest("POST", path, ["consume"])
    wait_until(lambda: try_connect(mqtt, role("changing")), "the grant applies")
    subscriber = mqtt.client(login=role("changing")).subscribe(topic)
    secure.rest("DELETE", path)
    subscriber.await_disconnect()


@pytest.mark.parametrize("persistent", [False, True])
def test_another_role_cannot_take_a_session(mqtt: Mqtt, topic: str, persistent: bool) -> None:
    owner = mqtt.client(persistent=True, login=role("app")).subscribe(topic)
    with pytest.raises(Refused):
        mqtt.client(owner.name, persistent=persistent, login=role("reader"))
    owner.publish(topic, b"x")
    assert owner.receive(1) == [b"x"]


def test_tenants_are_separate(secure: Server, mqtt: Mqtt, topic: str) -> None:
    shop, bank = (mqtt.client("same", login=role(f"{name}-admin", secure.create_tenant(name))) for name in ("shop", "bank"))
    bank.subscribe("#")
    shop.publish(topic, b"x", retain=True)
    assert bank.subscribe(topic).drain(topic) == []
    for namespace in ("bank/main", "bank/missing"):
        with pytest.raises(Refused, match=str(NOT_AUTHORIZED)):
            mqtt.client(login=role("shop-admin", namespace))
    rest = Admin(secure.http, token("shop-admin"))
    assert [session["name"] for session in rest("GET", "namespaces/shop/main/mqttSessions")] == ["same"]
    with pytest.raises(HTTPError, match="40[13]"):
        rest("DELETE", "namespaces/bank/main/mqttSessions?name=same")


@pytest.mark.parametrize("quota", ["publishRateInMsgs", "dispatchRateInMsgs"])
def test_rate_quota(secure: Server, mqtt: Mqtt, topic: str, quota: str) -> None:
    client, began = mqtt.client(login=role(*secure.tenant_with_quota(**{quota: 100}))).subscribe(topic), time.monotonic()
    for _ in range(25):
        client.publish(topic, *payloads(10))
        assert client.receive(10) == payloads(10)
    # The first second's worth is a burst. Load cannot break a lower bound.
    assert time.monotonic() - began > 1.2


def test_connection_quota(secure: Server, mqtt: Mqtt) -> None:
    login = role(*secure.tenant_with_quota(maxConnections=1))
    first = mqtt.client(login=login)
    with pytest.raises(Refused, match=str(QUOTA_EXCEEDED)):
        mqtt.client(login=login)
    first.close()
    wait_until(lambda: try_connect(mqtt, login), "a connection is admitted again")


def test_storage_quota(secure: Server, mqtt: Mqtt, topic: str) -> None:
    client = mqtt.client(login=role(*secure.tenant_with_quota(maxStorageBytes=50_000)))
    wait_until(lambda: client.try_publish(topic, bytes(20_000)) == QUOTA_EXCEEDED, "a message is refused")
