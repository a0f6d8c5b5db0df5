"""A subscription whose JMS selector has changed while a batch was partly acknowledged. That batch keeps the earlier selector."""

from contextlib import closing

from harness.waiting import wait_until

from .. import traffic
from ..deployment import Deployment


def select(server: Deployment, name: str, selector: str) -> None:
    server.rest("PUT", f"{traffic.TOPICS}/{name}/subscription/app/properties", {"jms.selector": selector})


def send_batch(server: Deployment, name: str, prefix: str) -> None:
    with traffic.connect(server.url) as client:
        traffic.publish(client, f"public/default/{name}", [f"{prefix} {number}" for number in range(4)], batch=4)


def acknowledge_first(server: Deployment, name: str, expected: list[str]) -> None:
    with traffic.connect(server.url) as client, closing(client.subscribe(name, "app", batch_index_ack_enabled=True)) as consumer:
        messages = traffic.receive_through(consumer.receive, expected[-1])
        assert traffic.texts(messages) == expected
        consumer.acknowledge(messages[0])
    wait_until(lambda: traffic.pending(server, name, "app", expected[-1]) == expected[1:], "the message is acknowledged")


def write(server: Deployment, name: str) -> None:
    traffic.create_topic(server, name, "app")
    select(server, name, "number <> '0'")
    send_batch(server, name, "old")
    acknowledge_first(server, name, ["old 1", "old 2", "old 3"])
    select(server, name, "number = '0'")


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    send_batch(server, name, "new")
    acknowledge_first(server, name, ["old 2", "old 3", "new 0"])


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert traffic.pending(server, name, "app", "new 0") == ["old 3", "new 0"]
