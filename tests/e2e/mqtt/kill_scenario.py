"""Persistent sessions that publish and subscribe with QoS 1 and 2 while bundles move and brokers are killed.
Each of these events interrupts a change of the number of active partitions.

The clients keep the session state that the specification requires and nothing more, so every duplicate is the server's.
"""

import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from e2e.disruptions import Disruptions, Publisher, Worker
from harness.cluster import BROKERS, Cluster
from harness.names import payloads, unique

from . import routing, wire
from .clients import FIRST_ERROR, Mqtt

# So few packet ids are reused at once, which exposes a server that remembers one for too long.
PACKET_IDS = frozenset(range(1, 17))


def arrived(connection: wire.Connection) -> Iterator[wire.Packet]:
    """Yields the next packet, if one arrives soon."""
    if connection.has_input():
        packet = connection.receive()
        if packet.kind == wire.DISCONNECT:
            raise ConnectionError(f"DISCONNECT {packet.body!r}")
        yield packet


class Device(Publisher):
    def __init__(self, prefix: str, version: int, qos: int) -> None:
        super().__init__()
        self.topic, self.version, self.qos = unique(f"{prefix}/{qos}/device"), version, qos
        # By packet id, in the order of sending. The payload is dropped at PUBREC.
        self.in_flight: dict[int, bytes | None] = {}

    def send(self, connection: wire.Connection, packet_id: int, flags: int = 0) -> None:
        if payload := self.in_flight[packet_id]:
            connection.publish(self.topic, payload, self.qos, packet_id, flags | wire.RETAIN)
        else:
            connection.acknowledge(wire.PUBREL, packet_id)

    def serve(self, address: str) -> None:
        with wire.Connection(address, self.version) as connection:
            assert connection.login(self.topic, persistent=True) or not self.sent, f"{self.topic} lost its session"
            for packet_id in self.in_flight:
                self.send(connection, packet_id, wire.DUP)
            while not self.stopping.is_set():
                while self.sent < self.limit and (free := PACKET_IDS.difference(self.in_flight)):
                    self.in_flight[min(free)] = b"%d" % self.sent
                    self.sent += 1
                    self.send(connection, min(free))
                for kind, _, body in arrived(connection):
                    packet_id = int.from_bytes(body[:2], "big")
                    assert kind == wire.PUBCOMP or len(body) == 2 or body[2] < FIRST_ERROR, f"refused: {body!r}"
                    if kind == wire.PUBREC:
                        self.in_flight[packet_id] = None
                        self.send(connection, packet_id)
                    else:
                        del self.in_flight[packet_id]
                        self.acknowledged += 1


class Subscriber(Worker):
    def __init__(self, mqtt: Mqtt, topic_filter: str, version: int, qos: int = 2) -> None:
        super().__init__()
        self.name, self.version = unique("subscriber"), version
        self.received: dict[str, list[bytes]] = defaultdict(list)
        self.unreleased: set[int] = set()
        mqtt.client(self.name, version, persistent=True).subscribe(topic_filter, qos).close()

    def serve(self, address: str) -> None:
        with wire.Connection(address, self.version) as connection:
            assert connection.login(self.name, persistent=True), f"{self.name} lost its session"
            while not self.stopping.is_set():
                for packet in arrived(connection):
                    self.handle(connection, packet)

    def handle(self, connection: wire.Connection, packet: wire.Packet) -> None:
        if packet.kind == wire.PUBREL:
            packet_id = int.from_bytes(packet.body[:2], "big")
            self.unreleased.discard(packet_id)
            connection.acknowledge(wire.PUBCOMP, packet_id)
            return
        topic, payload, qos, packet_id, _ = connection.delivery(packet)
        if qos == 1 or packet_id not in self.unreleased:
            self.received[topic].append(payload)
        if qos == 2:
            self.unreleased.add(packet_id)
        connection.acknowledge(wire.PUBREC if qos == 2 else wire.PUBACK, packet_id)


class Rerouting(Disruptions):
    counts = itertools.cycle([4, 1, 3, 2])

    def under_load(self, event: Callable[[], None]) -> None:
        def rest(method: str, path: str) -> Any:
            return self.cluster.rest(BROKERS[0], method, f"/admin/v2/{path}")

        def during_a_change() -> None:
            # On the storage class `object`, there is only one.
            partitions = rest("GET", "persistent/public/default/mqtt/partitions")["partitions"]
            routing.request(rest, "public/default", min(next(self.counts), partitions))
            event()

        super().under_load(during_a_change)


def have_all(subscribers: list[Subscriber], devices: list[Device]) -> bool:
    """Whether the subscribers together have every message."""
    return all(len(set().union(*(each.received[device.topic] for each in subscribers))) == device.sent for device in devices)


def run(cluster: Cluster, mqtt: Mqtt, kills: int) -> None:
    prefix = unique("fleet")
    cluster.spread_bundles()
    devices = [Device(prefix, version, qos) for qos in (1, 2) for version in (4, 5)]
    offline, *online = (Subscriber(mqtt, f"{prefix}/#", version) for version in (5, 4, 5))
    group = [Subscriber(mqtt, f"$share/group/{prefix}/#", 5, qos=1) for _ in range(2)]

    def caught_up() -> bool:
        return have_all(group, devices) and all(have_all([each], devices) for each in online)

    with Rerouting(cluster, devices, online + group, caught_up) as disruptions:
        disruptions.run(kills)
    with Disruptions(cluster, [], [offline], lambda: have_all([offline], devices)) as quiet:
        quiet.settle()
    for device in devices:
        expected = payloads(device.sent)
        for subscriber in (*online, offline):
            name, received = subscriber.name, subscriber.received[device.topic]
            assert list(dict.fromkeys(received)) == expected, f"{name} got {device.topic} out of order"
            assert device.qos == 1 or len(received) == device.sent, f"{name} got duplicates of {device.topic}"
        assert mqtt.client().subscribe(device.topic).receive(1) == expected[-1:], "the retained message is not the last"
    total = sum(device.sent for device in devices)
    print(f"figure: MQTT: {total} messages, broker kills: {kills}; none lost or reordered, none of QoS 2 duplicated")
