"""TLS, tokens, certificates, permissions, the separation of tenants, and quotas."""

import time
from collections.abc import Iterator
from contextlib import suppress

import pika
import pytest
from pika.credentials import ExternalCredentials
from pika.exceptions import AMQPConnectionError, AMQPError, NackError

from harness.names import TOPICS, payloads
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

from .clients import ACCESS_REFUSED, NOT_ALLOWED, PRECONDITION_FAILED, Amqp, Channel, bodies


@pytest.fixture
def amqp(secure: Server) -> Iterator[Amqp]:
    with Amqp(secure.address) as clients:
        yield clients


@pytest.fixture
def channel(amqp: Amqp) -> Channel:
    return login(amqp, "app")


def login(amqp: Amqp, role: str, virtual_host: str = "/", **claims: int) -> Channel:
    return amqp.channel(virtual_host=virtual_host, credentials=pika.PlainCredentials("any", token(role, **claims)))


def try_login(amqp: Amqp, role: str, virtual_host: str = "/") -> Channel | None:
    with suppress(AMQPConnectionError):
        return login(amqp, role, virtual_host)
    return None


@pytest.mark.parametrize("certificate", [False, True], ids=["token", "certificate"])
def test_tls(secure: Server, certificate: bool) -> None:
    credentials = ExternalCredentials() if certificate else pika.PlainCredentials("any", token("app"))
    with Amqp(secure.tls_address) as amqp:
        channel = amqp.channel(ssl_options=pika.SSLOptions(secure.tls_context(certificate)), credentials=credentials)
        queue = channel.queue()
        channel.publish(queue, bytes(500_000))
        assert channel.drain(queue) == [bytes(500_000)]


@pytest.mark.parametrize(
    "secret",
    ["guest", token("admin")[:-8] + "A" * 8, token("admin", exp=1000), token("nobody")],
    ids=["guest", "signature", "expired", "no grant"],
)
def test_bad_credentials(amqp: Amqp, secret: str) -> None:
    with pytest.raises(AMQPConnectionError, match=f"{ACCESS_REFUSED}|{NOT_ALLOWED}"):
        amqp.channel(credentials=pika.PlainCredentials("admin", secret))


def test_an_expiring_token_disconnects(amqp: Amqp) -> None:
    expiry = int(time.time()) + 2
    with pytest.raises(AMQPConnectionError):
        login(amqp, "app", exp=expiry).wait(lambda: False, "the connection is closed")
    assert time.time() > expiry - 1


def test_a_role_has_only_its_grants(amqp: Amqp, channel: Channel, queue: str) -> None:
    reader, writer = login(amqp, "reader"), login(amqp, "writer")
    channel.queue_bind(queue, "amq.direct", queue)
    writer.publish(queue, b"allowed")
    for exchange in ("", "amq.direct"):
        with reader.refused(ACCESS_REFUSED):
            reader.publish(queue, b"denied", exchange=exchange)
    for call in (writer.consume, writer.get, writer.queue_purge, writer.queue_delete):
        with writer.refused(ACCESS_REFUSED):
            call(queue)
    assert reader.drain(queue) == [b"allowed"]


def test_the_user_id_must_be_the_role(channel: Channel) -> None:
    channel.publish("", b"x", user_id="app")
    with channel.refused(PRECONDITION_FAILED):
        channel.publish("", b"x", user_id="any")


def test_a_queue_gives_no_right_to_delete_an_existing_topic(secure: Server, channel: Channel) -> None:
    secure.rest("PUT", f"{TOPICS}/ledger")
    secure.rest("PUT", f"{TOPICS}/ledger/subscription/audit")
    with suppress(AMQPError):
        channel.queue_delete(channel.queue("ledger"))
    assert "audit" in secure.rest("GET", f"{TOPICS}/ledger/subscriptions")


def test_a_revocation_stops_open_channels(secure: Server, amqp: Amqp, queue: str) -> None:
    path = "namespaces/public/default/permissions/changing"
    secure.rest("POST", path, ["produce", "consume"])
    wait_until(lambda: try_login(amqp, "changing"), "the grant applies")
    consumer, publisher = login(amqp, "changing"), login(amqp, "changing")
    consumer.consume(queue)
    publisher.publish(queue, b"x")
    secure.rest("DELETE", path)
    with pytest.raises(AMQPError):
        wait_until(lambda: publisher.publish(queue, b"x"), "a message is refused")
    with suppress(AMQPError):
        consumer.wait(lambda: consumer.pika.is_closed or not consumer.pika.consumer_tags, "the consumer is stopped")


def test_tenants_are_separate(secure: Server, amqp: Amqp) -> None:
    shop, bank = (login(amqp, f"{name}-admin", secure.create_tenant(name)) for name in ("shop", "bank"))
    for channel in (shop, bank):
        channel.bound("amq.fanout", name="same")
    shop.publish("", b"x", exchange="amq.fanout")
    assert (bank.drain("same"), shop.drain("same")) == ([], [b"x"])
    assert not try_login(amqp, "shop-admin", "bank/main")


@pytest.mark.parametrize("quota", ["publishRateInMsgs", "dispatchRateInMsgs"])
def test_rate_quota(secure: Server, amqp: Amqp, durable: bool, quota: str) -> None:
    channel = login(amqp, *secure.tenant_with_quota(**{quota: 20}))
    queue, began = channel.queue(durable=durable), time.monotonic()
    channel.consume(queue, auto_ack=True)
    for payload in payloads(45):
        channel.publish(queue, payload)
        assert bodies(channel.receive(1)) == [payload]
    # The first second's worth is a burst. Load cannot break a lower bound.
    assert time.monotonic() - began > 1


def test_connection_quota(secure: Server, amqp: Amqp) -> None:
    account = secure.tenant_with_quota(maxConnections=1)
    first = login(amqp, *account)
    first.consume(first.queue())
    assert not try_login(amqp, *account)
    first.connection.close()
    wait_until(lambda: try_login(amqp, *account), "a connection is admitted again")


def test_topic_quota(secure: Server, amqp: Amqp) -> None:
    account = secure.tenant_with_quota(maxTopics=1)
    login(amqp, *account).queue()
    with pytest.raises(AMQPError, match="GM-3011"):
        login(amqp, *account).queue("second")
    assert not login(amqp, *account).exists("second")


def test_storage_quota(secure: Server, amqp: Amqp) -> None:
    channel = login(amqp, *secure.tenant_with_quota(maxStorageBytes=50_000))
    queue = channel.queue()
    with pytest.raises(NackError):
        wait_until(lambda: channel.publish(queue, bytes(20_000)), "a message is refused")
    assert channel.get(queue).body == bytes(20_000)


def test_prefix_mode_needs_a_grant_of_the_subscription(secure: Server, amqp: Amqp) -> None:
    namespace = secure.create_tenant("prefixed")
    for role in ("worker", "other"):
        secure.rest("POST", f"namespaces/{namespace}/permissions/{role}", ["produce", "consume"])
    secure.rest("POST", f"namespaces/{namespace}/subscriptionAuthMode", "Prefix")
    admin, worker, other = (login(amqp, role, namespace) for role in ("admin", "worker", "other"))
    admin.publish(queue := admin.queue(), b"x")
    with worker.refused(ACCESS_REFUSED):
        worker.get(queue)
    secure.rest("POST", f"namespaces/{namespace}/permissions/subscription/__amqp", ["worker"])
    with other.refused(ACCESS_REFUSED):
        other.get(queue)
    assert worker.drain(queue) == [b"x"]
