"""A compacted view with a replaced and a deleted key, and a message after the view."""

import pulsar

from harness.waiting import wait_until

from .. import traffic


def publish(server, topic, *pairs):
    with traffic.connect(server.url) as client:
        producer = client.create_producer(topic)
        for key, value in pairs:
            producer.send(value.encode(), partition_key=key)


def compact(server, topic):
    path = f"{traffic.TOPICS}/{topic}/compaction"
    server.rest("PUT", path)
    wait_until(lambda: server.rest("GET", path)["status"] == "SUCCESS", f"{topic} is compacted")


def view(server, topic, last):
    with traffic.connect(server.url) as client:
        reader = client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True)
        return traffic.texts(traffic.receive_through(reader.read_next, last))


def write(server, name):
    traffic.create_topic(server, name, "keep")
    publish(server, name, ("a", "a1"), ("b", "b1"), ("c", "c1"), ("d", "d1"), ("a", "a2"), ("b", ""))
    compact(server, name)
    publish(server, name, ("c", "c2"))


def after_upgrade(server, name, saved):
    assert view(server, name, "c2") == ["c1", "d1", "a2", "c2"]
    publish(server, name, ("a", "a3"))
    compact(server, name)


def after_restart(server, name, saved):
    assert view(server, name, "a3") == ["d1", "c2", "a3"]
