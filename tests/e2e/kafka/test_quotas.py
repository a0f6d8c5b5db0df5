"""A tenant's rate quotas slow Kafka clients. Only lower bounds of time are checked, which load cannot break."""

import time

import pytest

from harness.server import Server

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
