"""The management API counts the messages of queues without loading them."""

import time
from pathlib import Path

import pytest

from e2e.kafka.clients import pulsar_client
from harness.cluster import BROKERS, Cluster
from harness.names import payloads
from harness.presets import standalone
from harness.rest import metric
from harness.waiting import wait_until

from .clients import Amqp, Channel
from .management import Api

QUEUES = [f"queue-{number:02}" for number in range(12)]


def fill(channel: Channel) -> dict[str, int]:
    """Returns the depths. Each queue has lost its first message."""
    for depth, queue in enumerate(QUEUES):
        channel.publish(channel.queue(queue), *payloads(depth + 1))
        channel.basic_ack(channel.get(queue).tag)
        assert channel.depth(queue) == depth
    return {queue: depth for depth, queue in enumerate(QUEUES)}


def assert_depths(api: Api, expected: dict[str, int]) -> None:
    totals = api("GET", "overview")["queue_totals"]
    assert totals == {"messages": sum(expected.values()), "messages_ready": sum(expected.values()), "messages_unacknowledged": 0}
    assert {it["name"]: it["messages_ready"] for it in api("GET", "queues/%2F")} == expected


def test_only_queues_that_may_have_changed_are_loaded(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "amqp") as server:
        api = Api(server.http, server.address)
        with Amqp(server.address) as amqp:
            channel = amqp.channel()
            depths = fill(channel)
            channel.publish(QUEUES[0], b"expires", expiration="2000")
            expired_at = time.monotonic() + 2
            channel.depth(QUEUES[0])
        server.stop()
        server.start()
        with pulsar_client(server.url) as client:
            client.create_producer(QUEUES[1]).send(b"from another protocol")
        server.rest("PUT", f"persistent/public/default/{QUEUES[1]}/unload")
        api("PUT", "policies/%2F/short", {"pattern": QUEUES[11], "definition": {"max-length": 3}})
        wait_until(lambda: time.monotonic() > expired_at, "the message expires")
        assert_depths(api, depths | {QUEUES[1]: 2, QUEUES[11]: 3})
        assert sum(metric(server.http, "pulsar_broker_topics_count")) <= 3


@pytest.mark.full
def test_each_broker_reports_its_unloaded_queues(cluster: Cluster) -> None:
    cluster.spread_bundles()
    with Amqp(*cluster.addresses) as amqp:
        depths = fill(amqp.channel())
    for broker in BROKERS:
        cluster.terminate(broker)
    for broker in BROKERS:
        cluster.start_broker(broker)
    for broker in BROKERS:
        assert_depths(Api(cluster.http_url(broker), cluster.address(broker, "amqp")), depths)
    assert sum(cluster.metric("pulsar_broker_topics_count")) < len(QUEUES)
