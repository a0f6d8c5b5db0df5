"""Official clients over TLS, with tokens and with certificates."""

import time

import pulsar
import pytest

from clients.java_program import JAVA
from harness.presets import tls_only
from harness.processes import run
from harness.security import token


@pytest.fixture(scope="module")
def server(binary, tmp_path_factory):
    with tls_only(binary, tmp_path_factory.mktemp("tls")) as server:
        server.rest("PUT", "tenants/shop", {"allowedClusters": ["standalone"]})
        server.rest("PUT", "namespaces/shop/orders")
        server.rest("POST", "namespaces/shop/orders/permissions/app", ["produce", "consume"])
        yield server


def connect(root, url, authentication):
    return pulsar.Client(
        url,
        authentication=authentication,
        tls_trust_certs_file_path=str(root / "ca.pem"),
        tls_validate_hostname=True,
    )


def round_trip(client):
    consumer = client.subscribe("shop/orders/python", "s")
    payload = bytes(range(256)) * 4096
    client.create_producer("shop/orders/python").send(payload)
    assert consumer.receive(20_000).data() == payload
    consumer.unsubscribe()
    client.close()


def test_a_token_is_renewed_on_the_same_connection(server):
    issued = []

    def supply():
        issued.append(time.time())
        return token("app", exp=int(time.time()) + (4 if len(issued) == 1 else 3600))

    def address():
        stats = server.rest("GET", "persistent/shop/orders/renewed/stats")
        return stats["publishers"][0]["address"]

    client = connect(server.root, server.url, pulsar.AuthenticationToken(supply))
    producer = client.create_producer("shop/orders/renewed")
    first, calls = address(), len(issued)
    # The token lasts 4 s, and a client that does not renew it is disconnected 5 s later.
    while time.time() < issued[0] + 10:
        producer.send(b"x")
        time.sleep(0.2)
    assert len(issued) > calls and address() == first, (issued, first, address())
    client.close()


def test_tokens_and_certificates(server):
    root = server.root
    for service in (server.url, server.http):
        round_trip(connect(root, service, pulsar.AuthenticationToken(token("app"))))
        round_trip(connect(root, service, pulsar.AuthenticationTLS(str(root / "app.pem"), str(root / "app.key"))))


def test_a_producer_needs_a_grant(server):
    client = connect(server.root, server.url, pulsar.AuthenticationToken(token("app")))
    with pytest.raises(pulsar.AuthorizationError):
        client.create_producer("public/default/python")
    client.close()


def test_java(server, classpath):
    run(*JAVA, "-cp", classpath, "SecureClient", server.root, server.url, server.http)
