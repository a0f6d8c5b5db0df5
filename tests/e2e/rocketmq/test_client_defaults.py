"""The habits and limits of the official clients."""

from pathlib import Path

import pytest
from rocketmq.grpc_protocol import service_pb2

from harness.presets import variables
from harness.server import PLAIN_PORTS, Server

from .clients import Client, bodies, refused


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


@pytest.mark.parametrize("is_raised", [False, True])
def test_the_default_size_limit_fits_a_default_grpc_channel(binary: str, tmp_path: Path, is_raised: bool) -> None:
    settings = variables("standalone_broker", max_message_size="6 MiB") if is_raised else {}
    server, topic = Server(binary, tmp_path / "data", ports=["rocketmq", *PLAIN_PORTS], environment=settings), "t" * 127
    with server, Client(server.address) as client:
        hello = service_pb2.TelemetryCommand(settings={"client_type": "PRODUCER"})
        limit = next(client.stub.Telemetry(iter([hello]), **client.options())).settings.publishing.max_body_size
        with refused("MESSAGE_BODY_TOO_LARGE"):
            client.send(topic, bytes(limit + 1))
        if is_raised:
            client.send(topic, bytes(6_000_000))
        else:
            client.send(topic, bytes(limit), {"a": "b" * 16_000}, born_host="h" * 8000)
            assert len(client.consumer(topic, "group").consume(1)[0].body) == limit > 4_000_000
