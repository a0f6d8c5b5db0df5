"""The habits and limits of the official clients."""

import gzip
import hashlib
import os
import zlib
from collections.abc import Iterator

import pulsar
import pytest
from rocketmq.grpc_protocol import definition_pb2, service_pb2

from e2e.kafka.clients import pulsar_client
from harness.names import unique
from harness.server import PLAIN_PORTS, Server
from harness.waiting import TIMEOUT_S

from .clients import Client, bodies, refused

# The language that the Node client names.
NODE = {"x-mq-language": "HTTP"}


@pytest.fixture(scope="module")
def server(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server with the default size limit."""
    with Server(binary, tmp_path_factory.mktemp("defaults") / "data", ports=["rocketmq", *PLAIN_PORTS]) as started:
        yield started


def test_the_header_alone_can_name_the_namespace(server: Server) -> None:
    namespaces = [server.create_tenant("shop"), "public/default"]
    for namespace in namespaces:
        with Client(server.address, namespace=namespace) as producer:
            producer.send("orders", namespace.encode())
    with Client(server.address) as client:
        for namespace in namespaces:
            client.headers["x-mq-namespace"] = namespace
            assert bodies(client.consumer("orders", "group").consume(1)) == [namespace.encode()]
        client.headers["x-mq-namespace"] = "prod"
        with refused("ILLEGAL_TOPIC"):
            client.route("orders")


def test_a_body_may_have_the_full_message_size(server: Server) -> None:
    with Client(server.address, receive_max=-1) as client:
        topic, hello = unique("large"), service_pb2.TelemetryCommand(settings={"client_type": "PRODUCER"})
        limit = next(client.stub.Telemetry(iter([hello]), **client.options())).settings.publishing.max_body_size
        assert limit == 5 << 20
        with refused("MESSAGE_BODY_TOO_LARGE"):
            client.send(topic, bytes(limit + 1))
        client.send(topic, bytes(limit))
        assert len(client.consumer(topic, "group").consume(1)[0].body) == limit


def test_the_node_client_gets_a_large_body_compressed(server: Server) -> None:
    topic, body = unique("large"), os.urandom(2_250_000).hex().encode()
    with Client(server.address) as client:
        client.headers |= NODE
        client.send(topic, body)
        (message,) = client.consumer(topic, "group").consume(1)
    assert message.system_properties.body_encoding == definition_pb2.GZIP
    assert message.system_properties.body_digest.checksum == hashlib.md5(message.body).hexdigest().upper()
    assert gzip.decompress(message.body) == body


def test_a_body_that_the_node_client_cannot_get_is_reported_and_stays_in_its_group(server: Server) -> None:
    topic, body = unique("large"), os.urandom(4 << 20)
    with Client(server.address) as node, Client(server.address, receive_max=-1) as other:
        node.headers |= NODE
        node.send(topic, body)
        with refused("MESSAGE_BODY_TOO_LARGE"):
            node.consumer(topic, "group").receive(1, invisible_s=0.1)
        assert bodies(other.consumer(topic, "group").consume(1)) == [body]


def test_a_compressed_body_reaches_other_protocols_unpacked(server: Server) -> None:
    topic, body = unique("topic"), b"text " * 2000
    with Client(server.address) as producer, pulsar_client(server.url) as client:
        for compress in (gzip.compress, zlib.compress):
            producer.send(topic, compress(body), body_encoding="GZIP")
        with refused("MESSAGE_CORRUPTED"):
            producer.send(topic, gzip.compress(body)[:-9], body_encoding="GZIP")
        with refused("MESSAGE_BODY_TOO_LARGE"):
            producer.send(topic, gzip.compress(bytes(6 << 20)), body_encoding="GZIP")
        consumer = client.subscribe(topic, "app", initial_position=pulsar.InitialPosition.Earliest)
        for message in (consumer.receive(TIMEOUT_S * 1000) for _ in range(2)):
            assert message.data() == body and "rocketmq.encoding" not in message.properties()
