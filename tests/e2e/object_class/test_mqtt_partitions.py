"""A change of MQTT's active partitions, when each write waits for the object store."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from e2e.mqtt import routing, wire
from harness.rest import metric
from harness.server import Server
from harness.waiting import wait_until

from .test_slow_store import start

NAMESPACE = "public/default"
QOS_1_RETAINED = 3


def retain(server: Server, partitions: int, names: int) -> None:
    server.rest("PUT", f"namespaces/{NAMESPACE}/property/mqtt.order/topic")
    routing.request(server.rest, NAMESPACE, partitions)
    bodies = (wire.string(f"device/{number}") + wire.u16(number + 1) + b"on" for number in range(names))
    with wire.Connection(server.address_of("mqtt"), 4) as connection, ThreadPoolExecutor(1) as pool:
        connection.login("gateway")
        sent = pool.submit(connection.sendall, b"".join(wire.packet(wire.PUBLISH, body, QOS_1_RETAINED) for body in bodies))
        for _ in range(names):
            connection.expect(wire.PUBACK)
        sent.result()


def test_retained_messages_move_in_few_writes(binary, store, tmp_path):
    with start(binary, tmp_path, store, "mqtt") as server:
        retain(server, partitions=2, names=60_000)
        (before,) = metric(server.http, "geminga_wal_log_objects_total")
        routing.change(server.rest, NAMESPACE, 1)
        (after,) = metric(server.http, "geminga_wal_log_objects_total")
        assert after - before < 25, "a write for each page of 1 024 names would be 30"
        with wire.Connection(server.address_of("mqtt"), 4) as connection:
            connection.login("subscriber")
            connection.subscribe("device/+", 0)
            assert len({connection.delivery().topic for _ in range(60_000)}) == 60_000


@pytest.mark.long
def test_a_subscription_waits_for_a_change_that_takes_over_half_a_minute(binary, store, tmp_path):
    with start(binary, tmp_path, store, "mqtt") as server, wire.Connection(server.address_of("mqtt"), 4) as connection:
        retain(server, partitions=32, names=1000)
        connection.login("subscriber")
        connection.settimeout(180)
        with store.slowed(0.9):
            routing.request(server.rest, NAMESPACE, 1)
            wait_until(lambda: routing.stored(server.rest, NAMESPACE).get("is_changing"), "the change begins")
            connection.subscribe("device/7", 0)
        assert connection.delivery().payload == b"on"
