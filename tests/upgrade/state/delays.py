"""Delayed messages. There are more than `delay_buffer_entries`, so some are in the stored index."""

import pulsar

from .. import clock, traffic

DELAYED = [f"delayed {number}" for number in range(40)]


def publish(server, topic, delayed, immediate):
    """Only the immediate message may arrive."""
    with traffic.connect(server.url) as client:
        consumer, producer = client.subscribe(topic, "jobs", pulsar.ConsumerType.Shared), client.create_producer(topic)
        for text in delayed:
            producer.send(text.encode(), deliver_at=clock.DUE * 1000)
        producer.send(immediate.encode())
        messages = traffic.receive_through(consumer.receive, immediate)
        assert traffic.texts(messages) == [immediate]
        consumer.acknowledge(messages[0])


def write(server, name):
    publish(server, name, DELAYED, "first")


def after_upgrade(server, name, saved):
    publish(server, name, ["new"], "second")


def after_restart(server, name, saved):
    expected = sorted([*DELAYED, "new"])
    with traffic.connect(server.url) as client:
        consumer = client.subscribe(name, "jobs", pulsar.ConsumerType.Shared)
        assert sorted(traffic.texts(consumer.receive(traffic.TIMEOUT_MS) for _ in expected)) == expected
