"""RocketMQ's recalled and uncommitted messages reach no reader."""

import re

import pulsar
import pytest

from e2e.kafka.clients import Kafka, pulsar_client
from e2e.rocketmq.clients import Client
from harness.names import TOPICS, unique
from harness.server import Server
from harness.waiting import TIMEOUT_S


def test_a_recall_applies_to_later_readers_after_a_restart(server: Server) -> None:
    topic = unique("recalled")
    with Client(server.address_of("rocketmq")) as client:
        assert not client.consumer(topic, "first").poll()
        client.recall(topic, client.send_delayed(topic, b"recalled", 3600))
        client.send(topic, b"kept")
    server.restart()
    # These readers ignore delays.
    with Kafka(server.address) as kafka, pulsar_client(server.url) as client:
        assert [record.value for record in kafka.read(topic)] == [b"kept"]
        assert client.create_reader(topic, pulsar.MessageId.earliest).read_next(TIMEOUT_S * 1000).data() == b"kept"


@pytest.mark.parametrize("scheme", ["pulsar", "http"])
def test_patterns_do_not_match_half_messages(server: Server, scheme: str) -> None:
    with Client(server.address_of("rocketmq")) as client:
        client.send_half(unique("orders"), b"uncommitted")
    with Kafka(server.address) as kafka, pulsar_client(server.http if scheme == "http" else server.url) as client:
        assert "__rocketmq-half" not in kafka.consumer().list_topics(timeout=TIMEOUT_S).topics
        client.subscribe(re.compile("persistent://public/default/.*"), "everything")
    assert server.rest("GET", f"{TOPICS}/__rocketmq-half/subscriptions") == ["__rocketmq"]
    assert "persistent://public/default/__rocketmq-half" in server.rest("GET", TOPICS)
