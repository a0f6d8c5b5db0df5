"""Retained messages and sessions that do not fit into one entry of a bookie."""

from pathlib import Path
from random import Random

import pytest

from harness.presets import variables
from harness.server import PLAIN_PORTS, Server

from .clients import Client, Mqtt

FILTERS = [f"factory/building-7/line-{number:05}/+/temperature" for number in range(3000)]


def standalone(binary: str, root: Path, max_message_size: str) -> Server:
    settings = variables("standalone_broker", max_message_size=max_message_size)
    return Server(binary, root / "data", ports=["mqtt", *PLAIN_PORTS], environment=settings)


def subscribe_to_all(client: Client, per_packet: int) -> None:
    starts = range(0, len(FILTERS), per_packet)
    for start in starts:
        client.paho.subscribe([(each, 1) for each in FILTERS[start : start + per_packet]])
    assert {code.value for _ in starts for code in client.next("subscribe")[1]} == {1}


@pytest.mark.parametrize("per_packet", [20, len(FILTERS)])
def test_a_session_has_thousands_of_filters(mqtt: Mqtt, per_packet: int) -> None:
    client = mqtt.client(persistent=True)
    subscribe_to_all(client, per_packet)
    mqtt.client().publish(FILTERS[-1].replace("+", "a"), b"x")
    assert client.receive(1) == [b"x"]


def test_a_large_session_survives_kills_with_a_small_message_limit(binary: str, tmp_path: Path) -> None:
    names = [FILTERS[number].replace("+", "a") for number in (0, 2000, 1, 2999)]
    with standalone(binary, tmp_path, "8 KiB") as server, Mqtt(server.address) as mqtt:
        # A client that acknowledges nothing keeps the scans for retained messages pending, all in one row.
        for name in ("a", "b"):
            mqtt.client().publish(f"retained/{name}", b"x", retain=True)
        client = mqtt.client("device", persistent=True, ReceiveMaximum=1)
        client.paho.manual_ack_set(True)
        subscribe_to_all(client.subscribe("retained/#"), 100)
        assert client.unsubscribe(FILTERS[0]) + client.unsubscribe(FILTERS[2000]) == [0, 0]
        server.restart()
        for name in names:
            mqtt.client().publish(name, name.encode())
        assert set(mqtt.client("device", persistent=True).receive(4)) == {b"x", names[2].encode(), names[3].encode()}
        mqtt.client("device", SessionExpiryInterval=3600)
        server.restart()
        assert mqtt.client("device", persistent=True).unsubscribe(FILTERS[2999]) == [0x11]


def test_retained_messages_of_any_size_survive_kills(binary: str, tmp_path: Path) -> None:
    retained = {f"large/{size}": Random(size).randbytes(size) for size in (900 << 10, (5 << 20) - 100)}
    with standalone(binary, tmp_path, "5 MiB") as server, Mqtt(server.address) as mqtt:
        for name, payload in retained.items():
            mqtt.client().publish(name, payload, retain=True)
        # The first start recovers them from the topic and stores their rows. The second reads the rows.
        for _ in range(2):
            server.restart()
            client = mqtt.client().subscribe("large/#")
            assert set(client.receive(2)) == set(retained.values())
