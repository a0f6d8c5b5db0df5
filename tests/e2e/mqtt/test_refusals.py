"""The CONNACK and the log line of a refused CONNECT."""

from typing import Any

import pytest

from harness.names import unique
from harness.server import Server

from . import wire
from .clients import NAME_INVALID, NOT_AUTHORIZED, Mqtt, Refused, will


def refuse(server: Server, client_id: str, version: int = 5, **options: Any) -> int:
    with Mqtt(server.address) as mqtt, pytest.raises(Refused) as refused:
        mqtt.client(client_id, version, **options)
    return int(refused.value.args[0])


def logged(server: Server, client_id: str) -> str:
    (line,) = (line for line in server.log.read_text().splitlines() if client_id in line)
    assert "an MQTT connection was refused" in line
    return line


@pytest.mark.parametrize("will_topic", ["$SYS/forged", "wildcard/#"])
def test_a_refused_will_gets_a_connack_and_a_log_line(server: Server, version: int, will_topic: str) -> None:
    name = unique("device")
    assert refuse(server, name, version, will=will(will_topic)) == (NAME_INVALID if version == 5 else NOT_AUTHORIZED)
    assert will_topic in logged(server, name) and "InvalidTopicName" in logged(server, name)


def test_a_long_will_topic_is_cut(server: Server) -> None:
    refuse(server, name := unique("device"), will=will("\u0300" * 32_000), login=("/", "secret"))
    assert len(logged(server, name)) < 2000


def test_strangers_do_not_hide_the_refusal_of_a_client_that_has_logged_in(server: Server) -> None:
    """This test is the last, because it uses up the lines for strangers."""
    with Mqtt(server.address) as mqtt:
        for _ in range(250):
            stranger = mqtt.socket()
            stranger.sendall(wire.packet(wire.PINGREQ))
            stranger.until_closed()
    refuse(server, name := unique("device"), will=will("$SYS/forged"))
    assert "namespace=public/default" in logged(server, name)
