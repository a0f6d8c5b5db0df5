"""The settings that shorten the heartbeats of clients."""

from collections.abc import Iterator

import pika
import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from e2e.mqtt.wire import CONNACK, DISCONNECT, Connection
from harness.ports import host_and_port
from harness.presets import standalone, variables
from harness.server import Server

KEEP_ALIVE_TIMEOUT = 0x8D


@pytest.fixture(scope="module")
def server(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    server = standalone(binary, tmp_path_factory.mktemp("heartbeats"), "amqp mqtt")
    server.environment |= variables("standalone_broker", amqp_heartbeat_seconds="25", mqtt_keep_alive_max_seconds="2")
    with server:
        yield server


def test_amqp_clients_are_offered_the_heartbeat(server: Server) -> None:
    offers = []

    def accept(_: object, offer: float) -> int:
        offers.append(offer)
        return int(offer)

    pika.BlockingConnection(pika.ConnectionParameters(*host_and_port(server.address_of("amqp")), heartbeat=accept)).close()
    assert offers == [25]


@pytest.mark.parametrize(("asked", "given"), [(0, 2), (600, 2), (1, None)])
def test_mqtt_5_clients_get_the_keep_alive(server: Server, asked: int, given: int | None) -> None:
    client = Connection(server.address_of("mqtt"))
    client.send(client.connect_packet(f"asks-{asked}", keep_alive=asked))
    properties, _ = Properties(PacketTypes.CONNACK).unpack(client.expect(CONNACK)[2:])
    assert getattr(properties, "ServerKeepAlive", None) == given


def test_mqtt_clients_may_keep_their_own(server: Server) -> None:
    silent = [Connection(server.address_of("mqtt"), version=version) for version in (4, 5)]
    for number, client in enumerate(silent):
        client.login(f"silent-{number}", keep_alive=600)
    late = Connection(server.address_of("mqtt"))
    late.login("late", keep_alive=3)
    assert late.expect(DISCONNECT)[0] == KEEP_ALIVE_TIMEOUT
    for client in silent:
        client.ping()
