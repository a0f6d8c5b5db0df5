"""The quota of a Kafka client id."""

import struct

from e2e.kafka import wire
from e2e.kafka.clients import Record
from harness.waiting import wait_until

from .. import traffic
from ..deployment import Deployment

ALTER_CLIENT_QUOTAS = 49


def set_quota(connection: wire.Connection, client_id: str, bytes_per_second: int) -> None:
    entry = wire.int32(1) + wire.string("client-id") + wire.string(client_id)
    entry += wire.int32(1) + wire.string("producer_byte_rate") + struct.pack(">d?", bytes_per_second, False)
    assert connection.fields(wire.frame(ALTER_CLIENT_QUOTAS, 0, wire.int32(1) + entry + b"\0"), ">8xh") == (0,)


def is_throttled(connection: wire.Connection) -> bool:
    """Sends more than the quota allows in a second. The response ends with the time for which the client must pause."""
    partition = wire.int32(1) + wire.string("orders") + wire.int32(1) + wire.int32(0)
    body = struct.pack(">hhi", -1, -1, traffic.TIMEOUT_MS) + partition + wire.sized(wire.batch([Record(None, bytes(30_000))]))
    return int.from_bytes(connection.call(wire.frame(wire.PRODUCE, 8, body))[-4:], "big") > 0


def write(server: Deployment, name: str) -> None:
    namespace = traffic.create_namespace(server, name)
    server.rest("PUT", f"persistent/{namespace}/orders/partitions", 1)
    with wire.Connection(server.addresses["kafka"]) as connection:
        connection.login(namespace, "none")
        set_quota(connection, "wire", 10_000)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with wire.Connection(server.addresses["kafka"]) as connection:
        connection.login(f"{name}/main", "none")
        set_quota(connection, "other", 1_000_000)
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: None) -> None:
    with wire.Connection(server.addresses["kafka"]) as connection:
        connection.login(f"{name}/main", "none")
        wait_until(lambda: is_throttled(connection), "the client is throttled")
