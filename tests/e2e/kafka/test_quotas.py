"""Tenant quotas and client quotas slow Kafka clients. Only lower bounds of time are checked, which load cannot break."""

import struct
import time
from typing import Any

import pytest

from harness.server import Server

from . import wire
from .clients import Kafka, numbered, sasl_plain, unique


@pytest.mark.parametrize("quota", ["publishRateInMsgs", "dispatchRateInMsgs"])
def test_rate(server: Server, quota: str) -> None:
    tenant, rate = unique("tenant"), 100
    with Kafka(server.address, **sasl_plain(server.create_tenant(tenant))) as kafka:
        server.rest("POST", f"tenants/{tenant}/quota", {quota: rate})
        topic, records, began = kafka.topic(), numbered(3 * rate), time.monotonic()
        kafka.write(topic, records, batch_num_messages=10)
        written = time.monotonic()
        assert kafka.read(topic, max_partition_fetch_bytes=2000) == records
        # The first second's worth is a burst, and the last batches are not waited for.
        assert (written - began if quota.startswith("publish") else time.monotonic() - written) > 1.5


@pytest.mark.parametrize("quota", ["producer_byte_rate", "consumer_byte_rate"])
def test_a_client_quota_throttles_only_its_client(server: Server, quota: str) -> None:
    client, rate, throttled = unique("client"), 20_000, list[Any]()
    # AlterClientQuotas, version 0: one entry with one entity and one change.
    entry = wire.int32(1) + wire.string("client-id") + wire.string(client)
    entry += wire.int32(1) + wire.string(quota) + struct.pack(">d?", rate, False)
    with wire.Connection(server.address) as connection:
        assert connection.fields(wire.frame(49, 0, wire.int32(1) + entry + b"\0"), ">8xh") == (0,)
    records = numbered(400)
    with Kafka(server.address, throttle_cb=throttled.append) as other:
        topic = other.topic()
        other.write(topic, records, batch_num_messages=10)
        assert other.read(topic) == records and not throttled
    with Kafka(server.address, client_id=client, throttle_cb=throttled.append) as kafka:
        began = time.monotonic()
        if quota.startswith("producer"):
            kafka.write(topic, records, batch_num_messages=10)
        else:
            assert kafka.read(topic) == records
        # The records have more than 80 kB.
        assert time.monotonic() - began > 2
