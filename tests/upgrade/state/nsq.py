"""NSQ channels with a backlog and a pause, a deferred message, and a topic that waits for its first channel."""

from e2e.nsq.client import Http, Nsq, batch
from harness.waiting import wait_until


def consume(server, topic, channel, expected):
    """Finishes the expected messages. No other may arrive."""
    http = Http(server.addresses["nsq+http"])
    with Nsq(server.addresses["nsq"]) as consumer:
        assert sorted(consumer.subscribe(topic, channel).take(len(expected))) == sorted(expected)
        assert consumer.is_quiet()
        wait_until(lambda: http.channels(topic)[channel]["in_flight_count"] == 0, "the messages are finished")


def write(server, name):
    http = Http(server.addresses["nsq+http"])
    http.post("/topic/create", topic=name)
    for channel in ("main", "paused"):
        http.post("/channel/create", topic=name, channel=channel)
    http.post("/channel/pause", topic=name, channel="paused")
    with Nsq(server.addresses["nsq"]) as producer:
        assert producer.call(f"DPUB {name} 3000000", b"deferred") == b"OK"
        producer.publish(name, b"finished")
        consume(server, name, "main", [b"finished"])
        assert producer.call(f"MPUB {name}", batch(b"first", b"second")) == b"OK"
        producer.publish(f"{name}-unread", b"kept")


def after_upgrade(server, name, saved):
    http = Http(server.addresses["nsq+http"])
    assert {channel: stats["paused"] for channel, stats in http.channels(name).items()} == {"main": False, "paused": True}
    http.post("/pub", b"new", topic=name)
    consume(server, name, "main", [b"first", b"second", b"new"])
    consume(server, f"{name}-unread", "first", [b"kept"])
    http.post("/channel/unpause", topic=name, channel="paused")


def after_restart(server, name, saved):
    consume(server, name, "main", [b"deferred"])
    consume(server, name, "paused", [b"deferred", b"finished", b"first", b"second", b"new"])
