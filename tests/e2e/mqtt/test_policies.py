"""How the administration and the policies of the topic `mqtt` reach sessions."""

import time

import pytest

from harness.names import payloads, unique
from harness.server import Server
from harness.waiting import wait_until

from . import wire
from .clients import Client, Mqtt


@pytest.mark.parametrize(("prefix", "is_listed"), [("", True), ("", False), ("$share/group/", False)])
def test_clearing_the_backlog_empties_sessions(server: Server, topic: str, prefix: str, is_listed: bool) -> None:
    namespace = server.create_tenant(unique("tenant"))
    path, login = f"namespaces/{namespace}", (namespace, "none")

    def pending() -> int:
        return sum(session["pending"] for session in server.rest("GET", f"{path}/mqttSessions"))

    with Mqtt(server.address) as mqtt:
        mqtt.client("device", persistent=True, login=login).subscribe(prefix + topic).close()
        publisher = mqtt.client(login=login)
        publisher.publish(topic, *payloads(5))
        wait_until(lambda: prefix or pending() == 5, "the messages are queued")
        server.rest("POST", f"{path}/clearBacklog")
        assert not is_listed or pending() == 0
        publisher.publish(topic, b"later")
        assert mqtt.client("device", persistent=True, login=login).receive(1) == [b"later"]


def test_a_blocked_publisher_can_ping_and_acknowledge(server: Server, topic: str) -> None:
    rate, count = "namespaces/public/default/publishRate", 1400
    with Mqtt(server.address) as mqtt:
        client = mqtt.raw(version=4)
        client.subscribe(f"{topic}/in", 2)
        mqtt.client().publish(f"{topic}/in", b"x", qos=2)
        delivery = client.delivery()
        server.rest("POST", rate, {"publishThrottlingRateInMsg": -1, "publishThrottlingRateInByte": 1000})
        mqtt.client().publish(topic, bytes(5000))
        for packet_id in range(1, count + 1):
            client.publish(topic, b"x", 1, packet_id)
        client.acknowledge(wire.PUBREC, delivery.packet_id)
        client.sendall(wire.packet(wire.PINGREQ))
        early = list(iter(client.receive, wire.Packet(wire.PINGRESP, 0, b"")))
        early.remove(wire.Packet(wire.PUBREL, 2, wire.u16(delivery.packet_id)))
        # Only 1024 publishes can be in progress, so the others were still blocked.
        assert len(early) < count - 1100
        server.rest("DELETE", rate)
        answers = [packet.body for packet in early] + [client.expect(wire.PUBACK) for _ in range(count - len(early))]
        assert answers == [wire.u16(packet_id) for packet_id in range(1, count + 1)]


def test_a_client_stays_connected_behind_any_amount_of_blocked_publishes(server: Server, topic: str) -> None:
    namespace, keep_alive_s = server.create_tenant(unique("tenant")), 2
    rate = f"namespaces/{namespace}/publishRate"
    server.rest("POST", rate, {"publishThrottlingRateInMsg": 1, "publishThrottlingRateInByte": -1})
    with Mqtt(server.address) as mqtt:
        mqtt.client(login=(namespace, "none")).publish(topic, b"first")
        client = Client(unique("client"), 4, persistent=False, websocket=False)
        mqtt.callback(client.close)
        client.paho.username_pw_set(namespace, "none")
        client.connect(server.address, keepalive=keep_alive_s)
        for _ in range(3000):
            client.paho.publish(topic, bytes(1000))
        time.sleep(3 * keep_alive_s)
        assert client.paho.is_connected()
        server.rest("DELETE", rate)
        client.subscribe(topic)
