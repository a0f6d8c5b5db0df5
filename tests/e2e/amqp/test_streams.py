"""Stream queues."""

from contextlib import closing

import pulsar
import pytest

from harness.names import TOPICS, payloads
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

from .clients import NOT_IMPLEMENTED, PRECONDITION_FAILED, Amqp, Channel, bodies


def follow(amqp: Amqp, stream: str, prefetch: int = 100, **options: object) -> Channel:
    channel = amqp.channel()
    channel.basic_qos(prefetch_count=prefetch)
    channel.consume(stream, **options)
    return channel


def offsets(channel: Channel, count: int) -> list[int]:
    return [int(it.properties.headers["x-stream-offset"]) for it in channel.receive(count)]


@pytest.mark.parametrize(("offset", "first"), [("first", 0), (1, 1), ("last", 2), ("next", 3), (None, 3), ("1h", 0)])
def test_a_consumer_chooses_its_start(amqp: Amqp, channel: Channel, offset: object, first: int) -> None:
    stream = channel.queue(x_queue_type="stream")
    channel.publish(stream, *payloads(3), timestamp=1)
    readers = [follow(amqp, stream, 100, **{} if offset is None else {"x_stream_offset": offset}) for _ in range(2)]
    channel.publish(stream, b"new")
    for reader in readers:
        assert offsets(reader, 4 - first) == list(range(first, 4))


def test_a_consumer_waits_for_an_offset_beyond_the_end(amqp: Amqp, channel: Channel) -> None:
    stream = channel.queue(x_queue_type="stream")
    channel.publish(stream, b"first")
    reader = follow(amqp, stream, x_stream_offset=3)
    channel.publish(stream, *payloads(4))
    assert offsets(reader, 2) == [3, 4]


def test_acknowledgements_give_credit_and_remove_nothing(amqp: Amqp, channel: Channel) -> None:
    stream = channel.queue(x_queue_type="stream")
    channel.publish(stream, *payloads(4))
    reader = follow(amqp, stream, 2, x_stream_offset="first")
    last = reader.receive(2)[1]
    reader.sync()
    assert reader.inbox == []
    reader.basic_ack(last.tag, multiple=True)
    assert offsets(reader, 2) == [2, 3]
    assert bodies(follow(amqp, stream, x_stream_offset="first").receive(4)) == payloads(4)


def test_what_a_stream_refuses(amqp: Amqp, channel: Channel) -> None:
    stream = channel.queue(x_queue_type="stream", x_max_age="7D", x_stream_max_segment_size_bytes=1 << 20)
    for options in ({"durable": False}, {"x_message_ttl": 1}, {"x_max_age": "5x"}):
        with channel.refused(PRECONDITION_FAILED):
            channel.queue(x_queue_type="stream", **options)
    with channel.refused(PRECONDITION_FAILED):
        channel.consume(stream)
    for call in ("get", "queue_purge"):
        with (other := amqp.channel()).refused(NOT_IMPLEMENTED):
            getattr(other, call)(stream)


def test_a_stream_is_a_topic_that_outlasts_moves_and_crashes(server: Server) -> None:
    with Amqp(server.address) as amqp:
        stream = (channel := amqp.channel()).queue(x_queue_type="stream", x_max_age="2h")
        reader = follow(amqp, stream)
        for _ in range(2):
            channel.publish(stream, *payloads(25))
            server.rest("PUT", f"{TOPICS}/{stream}/unload")
        assert offsets(reader, 50) == list(range(50))
        assert server.rest("GET", f"{TOPICS}/{stream}/retention")["retentionTimeInMinutes"] == 120
    server.restart()
    with Amqp(server.address) as amqp, closing(pulsar.Client(server.url)) as client:
        client.create_producer(stream).send(b"pulsar")
        assert bodies(follow(amqp, stream, x_stream_offset=0).receive(51)) == [*payloads(25) * 2, b"pulsar"]
        assert client.create_reader(stream, pulsar.MessageId.earliest).read_next(TIMEOUT_S * 1000).data() == payloads(1)[0]


def test_old_messages_leave(server: Server) -> None:
    with Amqp(server.address) as amqp:
        stream = (channel := amqp.channel()).queue(x_queue_type="stream", x_max_age="1s")
        channel.publish(stream, *payloads(25))
        wait_until(lambda: channel.depth(stream) <= 5, "they have expired")
        channel.publish(stream, b"new")
        assert offsets(follow(amqp, stream, x_stream_offset="first"), 1) >= [20]
