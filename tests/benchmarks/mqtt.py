"""Measures the cost of 10 000 MQTT connections on this machine, and prints a Markdown table.

Each client subscribes to a topic name of its own, then publishes and receives five QoS 1 messages of 100 bytes. Every row
starts a new server. Memory is the peak of a whole standalone server, or of the one broker of a cluster. The etcd keys are
counted after the first tenth of the clients and after all. Mosquitto keeps its state in memory only.
A missed target does not fail the command. Needs Linux, micromamba, and an open-file limit of 15 000.
"""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from e2e.mqtt import wire
from harness import tools
from harness.cluster import Cluster

from . import geminga, machine, mosquitto, mqtt_devices
from .comparison import main
from .figures import number
from .plan import SHORT, Plan
from .service import Service

PLAN = replace(SHORT, disk_gb=5)
MEMORY_TARGET_MB, MESSAGES, PAYLOAD = 300, 5, bytes(100)
# This many clients take each step at the same time.
CONCURRENCY = 100
HEADER = (
    "| Server | Sessions | Memory at start, MB | Peak memory, MB | Seconds | etcd keys | Target |\n|---|---|--:|--:|--:|--:|---|"
)


def exchange_messages(devices: dict[str, wire.Connection]) -> None:
    for name, connection in devices.items():
        connection.publish(name, PAYLOAD, 1)
    for name, connection in devices.items():
        publish, acknowledgement = sorted([connection.receive(), connection.receive()])
        delivery = connection.delivery(publish)
        if (delivery.topic, delivery.payload, acknowledgement.kind) != (name, PAYLOAD, wire.PUBACK):
            raise RuntimeError(f"{name} received {delivery} and {acknowledgement}")
        connection.acknowledge(wire.PUBACK, delivery.packet_id)


def add_devices(stack: ExitStack, address: str, numbers: range, persistent: bool) -> Iterator[wire.Connection]:
    for first in range(0, len(numbers), CONCURRENCY):
        names = [f"devices/{device}/state" for device in numbers[first : first + CONCURRENCY]]
        devices = {name: stack.enter_context(wire.Connection(address)) for name in names}
        for name, connection in devices.items():
            connection.sendall(connection.connect_packet(name, persistent, keep_alive=600))
            connection.send_subscribe(name, 1)
        for name, connection in devices.items():
            if connection.expect(wire.CONNACK)[1] != 0 or connection.expect(wire.SUBACK)[-1] != 1:
                raise RuntimeError(f"{name} was refused")
        for _ in range(MESSAGES):
            exchange_messages(devices)
        yield from devices.values()


def measure(server: str, service: Service, plan: Plan, sessions: str, etcd_keys: Callable[[], int] = lambda: 0) -> str:
    before, began, tenth = service.resident_mb(), time.monotonic(), plan.connections // 10
    connections: list[wire.Connection] = []
    keys = []
    with ExitStack() as stack:
        for numbers in (range(tenth), range(tenth, plan.connections)):
            connections += add_devices(stack, service.address, numbers, sessions == "persistent")
            keys.append(etcd_keys())
        seconds = time.monotonic() - began
        for connection in connections:
            connection.ping()
        peak = service.peak_resident_mb()
    target = f"≤ {MEMORY_TARGET_MB} MB{'' if peak <= MEMORY_TARGET_MB else ', missed'}" if service.http else ""
    cells = [server, sessions, *map(number, (before, peak, seconds)), f"{keys[0]}, then {keys[1]}" if keys[0] else "", target]
    return f"| {' | '.join(cells)} |"


@contextmanager
def cluster(binary: Path, directory: Path) -> Iterator[tuple[Service, Callable[[], int]]]:
    """Yields the broker, and a function that counts the keys in etcd."""
    with Cluster(binary, directory, broker_ports=["pulsar", "http", "mqtt"]) as nodes:
        nodes.start(brokers=0)
        nodes.start_broker("broker")
        etcd, every_key = Service("", nodes.etcd_url, []), {"key": "AA==", "range_end": "AA==", "count_only": True}
        broker = Service(f"mqtt://{nodes.address('broker', 'mqtt')}", nodes.http_url("broker"), [nodes.running["broker"].pid])
        yield broker, lambda: int(json.loads(etcd.request("POST", "/v3/kv/range", every_key))["count"])


def compare(binary: Path, plan: Plan, root: Path) -> str:
    machine.allow_connections(plan.connections)
    rows = [f"{plan.connections} connections.\n", HEADER]
    for sessions in ("clean", "persistent"):
        (root / sessions).mkdir()
        with geminga.standalone(binary, root / sessions, protocol="mqtt") as service:
            rows.append(measure("Geminga, standalone", service, plan, sessions))
    with cluster(binary, root / "cluster") as (service, etcd_keys):
        rows.append(measure("Geminga, broker of a cluster", service, plan, "persistent", etcd_keys))
    with mosquitto.standalone(root) as service:
        rows.append(measure(f"Mosquitto {tools.MOSQUITTO_VERSION}", service, plan, "persistent"))
    return "\n".join([*rows, "", mqtt_devices.table(binary, plan, root / "devices")])


if __name__ == "__main__":
    main("mqtt", __doc__, PLAN, compare)
