"""The messages that wait for a topic's first channel go to its first subscription of any kind."""

from e2e.kafka.clients import pulsar_client
from e2e.nsq.client import Nsq
from harness.names import TOPICS, payloads, unique
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until


def test_a_channel_that_an_administrator_creates(server: Server) -> None:
    topic = unique("waiting")
    with Nsq(server.address_of("nsq")) as nsq:
        nsq.publish(topic, *payloads(35))
        server.rest("PUT", f"{TOPICS}/{topic}/subscription/main")
        assert nsq.subscribe(topic).take(35) == payloads(35)


def test_a_pulsar_subscription(server: Server) -> None:
    topic = unique("waiting")
    with Nsq(server.address_of("nsq")) as nsq, pulsar_client(server.url) as client:
        nsq.publish(topic, b"early")
        assert client.subscribe(topic, "main").receive(TIMEOUT_S * 1000).data() == b"early"
        wait_until(lambda: server.rest("GET", f"{TOPICS}/{topic}/subscriptions") == ["main"], "the placeholder is deleted")
