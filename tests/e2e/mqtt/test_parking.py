"""Offline sessions keep their own messages, and not the log around them."""

from pathlib import Path

import pytest

from harness.names import payloads
from harness.presets import variables
from harness.rest import metric
from harness.server import PLAIN_PORTS, Server
from harness.waiting import wait_until

from .clients import Client, Mqtt

QUEUED = [b"in flight", b"queued", bytes(900 << 10)]
TENANTS = ("kept", "cleared", "expired", "abandoned", "oversized")
LARGE = [bytes([number]) * (1 << 20) for number in range(12)]


def connect(mqtt: Mqtt, namespace: str, name: str) -> Client:
    return mqtt.client(name, persistent=True, login=(namespace, "none"))


def moved_bytes(server: Server, namespace: str) -> list[int]:
    """For each shard that has moved messages."""
    names = server.rest("GET", f"persistent/{namespace}?includeSystemTopic=true")
    paths = [name.replace("://", "/") for name in names if "__mqtt-queues-" in name]
    return [server.rest("GET", f"{path}/stats")["backlogSize"] for path in paths]


def leave_messages(mqtt: Mqtt, namespace: str) -> None:
    connect(mqtt, namespace, "worker").subscribe("$share/group/commands").close()
    device = mqtt.client("device", persistent=True, login=(namespace, "none"), ReceiveMaximum=1).subscribe("commands")
    device.paho.manual_ack_set(True)
    publisher = connect(mqtt, namespace, "publisher")
    publisher.publish("commands", *QUEUED)
    assert device.receive(1) == QUEUED[:1]
    device.close()
    publisher.publish("telemetry", *payloads(100))


def overfill_queues(server: Server, mqtt: Mqtt, namespace: str, limit: str) -> None:
    """Leaves one session with too many bytes to park, and one with too many messages."""
    server.rest("PUT", f"namespaces/{namespace}/property/{limit}")
    for name, messages in (("large", LARGE), ("long", payloads(4200))):
        connect(mqtt, namespace, name).subscribe(name).close()
        connect(mqtt, namespace, "publisher").publish(name, *messages)


@pytest.mark.full
@pytest.mark.slow(1)
def test_queued_messages_outlive_their_ledgers(binary: str, tmp_path: Path) -> None:
    settings = variables("standalone_broker", ledger_entries="10")
    with (
        Server(binary, tmp_path / "data", ports=["mqtt", *PLAIN_PORTS], environment=settings) as server,
        Mqtt(server.address) as mqtt,
    ):

        def stored(namespace: str) -> int:
            return int(server.rest("GET", f"persistent/{namespace}/mqtt-partition-0/stats")["storageSize"])

        def pending(namespace: str) -> int:
            return sum(session["pending"] for session in server.rest("GET", f"namespaces/{namespace}/mqttSessions"))

        kept, cleared, expired, abandoned, oversized = namespaces = [server.create_tenant(tenant) for tenant in TENANTS]
        limits = {abandoned: "mqtt.offline-hold-seconds/0", oversized: "mqtt.offline-hold-bytes/50000"}
        for namespace in namespaces:
            server.rest("PUT", f"persistent/{namespace}/mqtt/partitions", 1)
            if limit := limits.get(namespace):
                overfill_queues(server, mqtt, namespace, limit)
            leave_messages(mqtt, namespace)
        wait_until(lambda: max(map(stored, namespaces)) < 100_000, "the ledgers are deleted", 120)
        assert list(map(pending, namespaces)) == [2, 2, 2, 2 + 5 + 4096, 2 + 5 + 4096]
        assert metric(server.http, "geminga_mqtt_messages_dropped_total") == [2 * (7 + 104)]
        assert server.log.read_text().count("offline MQTT subscriber is full") == 4
        server.rest("POST", f"namespaces/{cleared}/clearBacklog")
        server.restart()
        server.rest("POST", f"namespaces/{expired}/messageTTL", 25)
        wait_until(lambda: pending(expired) == 0, "the messages have expired")
        for namespace, expected in ((expired, []), (cleared, []), (kept, QUEUED), (abandoned, QUEUED)):
            connect(mqtt, namespace, "publisher").publish("commands", b"later")
            for name in ("device", "worker"):
                assert connect(mqtt, namespace, name).receive(len(expected) + 1) == [*expected, b"later"]
        for name, expected in (("large", LARGE[:5]), ("long", payloads(4096))):
            client = connect(mqtt, abandoned, name)
            client.publish(name, b"later")
            assert client.receive(len(expected) + 1) == [*expected, b"later"]


@pytest.mark.full
@pytest.mark.slow(1)
def test_the_traffic_of_others_drops_nothing(binary: str, tmp_path: Path) -> None:
    """The queues are too large or too long to park, and far below the limit, which only the other traffic exceeds."""
    own = {"large": [bytes([number]) * 100_000 for number in range(100)], "long": payloads(5000)}
    settings = variables("standalone_broker", ledger_entries="100")
    with (
        Server(binary, tmp_path / "data", ports=["mqtt", *PLAIN_PORTS], environment=settings) as server,
        Mqtt(server.address) as mqtt,
    ):
        namespace = server.create_tenant("devices")

        def stored(topic: str) -> int:
            return int(server.rest("GET", f"persistent/{namespace}/{topic}/stats")["storageSize"])

        server.rest("PUT", f"persistent/{namespace}/mqtt/partitions", 1)
        server.rest("PUT", f"namespaces/{namespace}/property/mqtt.offline-hold-bytes/{20 << 20}")
        for name in own:
            connect(mqtt, namespace, name).subscribe(name).close()
        connect(mqtt, namespace, "worker").subscribe("$share/group/long").close()
        publisher = connect(mqtt, namespace, "publisher")
        for name, messages in own.items():
            publisher.publish(name, *messages)
        publisher.publish("telemetry", *[bytes(1 << 20)] * 25, *payloads(200))
        wait_until(lambda: stored("mqtt-partition-0") < 100_000, "the ledgers are deleted", 120)
        assert metric(server.http, "geminga_mqtt_messages_dropped_total") == [0]
        assert 1_000_000 < sum(moved_bytes(server, namespace)) < 12_000_000
        server.restart()
        for name in own:
            connect(mqtt, namespace, "publisher").publish(name, b"later")
        for name, messages in (*own.items(), ("worker", own["long"])):
            assert connect(mqtt, namespace, name).receive(len(messages) + 1) == [*messages, b"later"]
        wait_until(lambda: not any(moved_bytes(server, namespace)), "the copies are released", 120)


@pytest.mark.full
@pytest.mark.slow(3)
def test_moved_messages_take_bounded_space(binary: str, tmp_path: Path) -> None:
    """Quiet sessions keep old copies alive, a busy one replaces its own, and a dead one exceeds its limit."""
    settings = variables("standalone_broker", ledger_entries="100")
    with (
        Server(binary, tmp_path / "data", ports=["mqtt", *PLAIN_PORTS], environment=settings) as server,
        Mqtt(server.address) as mqtt,
    ):
        namespace = server.create_tenant("devices")
        log = f"persistent/{namespace}/mqtt-partition-0/stats"
        server.rest("PUT", f"persistent/{namespace}/mqtt/partitions", 1)
        server.rest("PUT", f"namespaces/{namespace}/property/mqtt.offline-hold-bytes/{4 << 20}")
        quiet = [f"quiet-{number}" for number in range(16)]
        for name, topic in (*((name, "old") for name in quiet), ("busy", "new"), ("dead", "new")):
            connect(mqtt, namespace, name).subscribe(topic).close()
        connect(mqtt, namespace, "publisher").publish("old", *payloads(4500))
        rounds = [[b"%d %04d " % (turn, number) * 80 for number in range(4500)] for turn in range(3)]
        for messages in rounds:
            publisher = connect(mqtt, namespace, "publisher")
            publisher.publish("new", *messages)
            publisher.publish("telemetry", *[bytes(1 << 20)] * 8, *payloads(200))
            wait_until(lambda: server.rest("GET", log)["storageSize"] < 100_000, "the ledgers are deleted", 150)
            busy = connect(mqtt, namespace, "busy")
            assert busy.receive(len(messages)) == messages
            busy.close()
        wait_until(lambda: max(moved_bytes(server, namespace)) < 6 << 20, "the copies are compacted", 60)
        server.restart()
        for name in quiet:
            assert connect(mqtt, namespace, name).receive(4500) == payloads(4500)
        connect(mqtt, namespace, "publisher").publish("new", b"later")
        dead = connect(mqtt, namespace, "dead")
        assert dead.receive(4096) == rounds[0][:4096]
