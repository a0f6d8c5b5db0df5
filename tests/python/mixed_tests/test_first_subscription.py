"""The messages that wait for a topic's first channel go to its first subscription of any kind."""

from kafka_tests.clients import pulsar_client
from nsq_tests.client import Nsq
from protocols.common import TIMEOUT_S, payloads, unique, wait_until
from protocols.servers import TOPICS, Standalone


def test_a_channel_that_an_administrator_creates(server: Standalone) -> None:
    topic = unique("waiting")
    with Nsq(server.address_of("nsq")) as nsq:
        nsq.publish(topic, *payloads(35))
        server.rest("PUT", f"{TOPICS}/{topic}/subscription/main")
        assert nsq.subscribe(topic).take(35) == payloads(35)


def test_a_pulsar_subscription(server: Standalone) -> None:
    topic = unique("waiting")
    with Nsq(server.address_of("nsq")) as nsq, pulsar_client(server.url) as client:
        nsq.publish(topic, b"early")
        assert client.subscribe(topic, "main").receive(TIMEOUT_S * 1000).data() == b"early"
        wait_until(lambda: server.rest("GET", f"{TOPICS}/{topic}/subscriptions") == ["main"], "the placeholder is deleted")
