"""All protocols share the memory for incomplete frames, but one must not use up what another needs."""

from contextlib import ExitStack
from pathlib import Path

from pika import frame, spec

from e2e.amqp import wire as amqp
from e2e.mqtt import wire as mqtt
from harness.server import PLAIN_PORTS, Server

ANNOUNCED_SIZE = (16 << 20) - 2000


def test_announced_amqp_messages_leave_room_for_mqtt(binary: str, tmp_path: Path) -> None:
    with Server(binary, tmp_path / "data", ports=[*PLAIN_PORTS, "amqp", "mqtt"]) as server, ExitStack() as connections:
        # Without the first message of each connection, the sizes add up to the reserve of 256 MiB.
        for _ in range(8):
            publisher = connections.enter_context(amqp.Connection(server.address_of("amqp")))
            publisher.login()
            for channel in (2, 3, 4):
                publisher.call(spec.Channel.Open(), channel)
                header = frame.Header(channel, ANNOUNCED_SIZE, spec.BasicProperties())
                publisher.sendall(amqp.method(spec.Basic.Publish(routing_key="large"), channel) + header.marshal())
            assert isinstance(publisher.call(spec.Basic.Qos()), spec.Basic.QosOk)
        device = connections.enter_context(mqtt.Connection(server.address_of("mqtt")))
        device.login("camera")
        device.publish("pictures", bytes(300_000), qos=1)
        device.expect(mqtt.PUBACK)
