"""Publishing and consuming over TCP. Consecutive connections go to different brokers."""

import socket
import time
from random import Random

import pytest

from harness.names import payloads
from harness.waiting import wait_until

from .client import HEARTBEAT, Connections, Http, NsqError, batch, command


def test_the_first_channel_gets_the_backlog_and_later_ones_start_at_the_end(connect: Connections, topic: str) -> None:
    connect().publish(topic, *payloads(30))
    first = connect().subscribe(topic, "first")
    assert first.take(30) == payloads(30)
    second = connect().subscribe(topic, "second")
    connect().publish(topic, b"both")
    assert first.take(1) == second.take(1) == [b"both"]


def test_consumers_share_a_channel_and_a_batch(connect: Connections, topic: str) -> None:
    consumers = [connect().subscribe(topic, ready=1) for _ in range(3)]
    connect().call(f"MPUB {topic}", batch(*payloads(5)))
    messages = [consumer.message() for consumer in consumers]
    assert sorted(message.body for message in messages) == payloads(3) and len({message.id for message in messages}) == 3
    assert abs(messages[0].timestamp_ns / 1e9 - time.time()) < 60 and consumers[0].is_quiet()


def test_rdy_is_a_ceiling(connect: Connections, topic: str) -> None:
    connect().publish(topic, *payloads(10))
    consumer = connect().subscribe(topic, ready=2)
    first, second = consumer.message(), consumer.message()
    consumer.send("RDY 2")
    assert consumer.is_quiet()
    consumer.send("RDY 0")
    consumer.finish(first)
    consumer.send("RDY 1")
    assert consumer.is_quiet()
    consumer.finish(second)
    assert consumer.take(8) == payloads(8, 2)


def test_requeue_and_deferred_publish_block_no_other_message(connect: Connections, topic: str) -> None:
    producer, consumer, began = connect(), connect().subscribe(topic, ready=1), time.monotonic()
    producer.call(f"DPUB {topic} 3600000", b"much later")
    producer.call(f"DPUB {topic} 300", b"later")
    first = consumer.message()
    assert (first.body, first.attempts) == (b"later", 1) and time.monotonic() - began > 0.29
    for attempts, delay_ms in ((2, 0), (3, 300)):
        began = time.monotonic()
        consumer.send(f"REQ {first.id} {delay_ms}")
        again = consumer.message()
        assert (again.id, again.attempts) == (first.id, attempts) and time.monotonic() - began > delay_ms / 1000 - 0.01
    consumer.send(f"REQ {first.id} 99999999")
    producer.publish(topic, b"next")
    assert consumer.take(1) == [b"next"]


def test_a_message_times_out_unless_it_is_touched(connect: Connections, topic: str) -> None:
    connect().publish(topic, b"touched", b"ignored")
    consumer = connect(msg_timeout=2000).subscribe(topic, ready=2)
    touched, ignored = consumer.message(), consumer.message()
    while consumer.is_quiet():
        consumer.send(f"TOUCH {touched.id}")
    again = consumer.message()
    assert (again.id, again.attempts) == (ignored.id, 2) and consumer.is_quiet()


def test_a_lost_connection_returns_only_unfinished_messages(connect: Connections, topic: str, is_reference: bool) -> None:
    connect().call(f"MPUB {topic}", batch(*payloads(3)))
    # nsqd waits for the timeout.
    with connect(msg_timeout=1000 if is_reference else 900_000).subscribe(topic) as consumer:
        first, _, third = (consumer.message() for _ in range(3))
        consumer.send(f"FIN {first.id}\nFIN {third.id}")
    consumer = connect().subscribe(topic)
    again = consumer.message()
    assert (again.body, again.attempts) == (b"1", 2) and consumer.is_quiet()


def test_only_the_holder_may_answer_a_message(connect: Connections, topic: str) -> None:
    connect().publish(topic, b"x")
    held, other = connect().subscribe(topic).message(), connect().subscribe(topic)
    for verb in ("FIN", "REQ", "TOUCH"):
        with pytest.raises(NsqError, match=f"^E_{verb}_FAILED "):
            other.call(f"{verb} {held.id} 0")


def test_cls_stops_deliveries_but_not_answers(connect: Connections, topic: str) -> None:
    consumer = connect().subscribe(topic)
    consumer.publish(topic, b"before")
    held = consumer.message()
    assert consumer.call("CLS\nRDY 5") == b"CLOSE_WAIT"
    consumer.finish(held)
    connect().publish(topic, b"after")
    assert consumer.is_quiet() and connect().subscribe(topic).take(1) == [b"after"]


def test_an_ephemeral_channel_ends_with_its_last_consumer(connect: Connections, http: Http, topic: str) -> None:
    producer = connect()
    producer.publish(topic, b"dropped")
    with connect().subscribe(topic, "tail#ephemeral") as consumer:
        assert consumer.message().body == b"dropped" and list(http.channels(topic)) == ["tail#ephemeral"]
    wait_until(lambda: not http.channels(topic), "the channel is removed")
    producer.publish(topic, b"kept")
    assert connect().subscribe(topic).take(1) == [b"kept"]


@pytest.mark.parametrize("name", ["a#ephemeral", "a-partition-1", "__change_events", "..", "x" * 64])
def test_unusual_names(connect: Connections, http: Http, name: str) -> None:
    consumer = connect().subscribe(name, name)
    connect().publish(name, b"x")
    assert consumer.take(1) == [b"x"]
    http.post("/topic/delete", topic=name)


@pytest.mark.parametrize("compression", ["snappy", "deflate", "none"])
def test_small_and_large_messages(connect: Connections, topic: str, compression: str) -> None:
    producer, consumer = (connect(snappy=compression == "snappy", deflate=compression == "deflate") for _ in range(2))
    bodies = [b"x", Random(1).randbytes(190_000), bytes(190_000), *payloads(50)]
    producer.publish(topic, *bodies)
    assert consumer.features.get(compression, True) and consumer.subscribe(topic, ready=2).take(len(bodies)) == bodies


def test_a_long_pipeline_is_answered_after_a_half_close(connect: Connections, topic: str) -> None:
    producer, bodies = connect(), payloads(5000)
    producer.write(b"".join(command(f"PUB {topic}", body) for body in bodies))
    producer.socket.shutdown(socket.SHUT_WR)
    producer.expect_ok(len(bodies))
    assert connect().subscribe(topic, ready=2500).take(len(bodies)) == bodies


def test_a_sample_drops_the_other_messages(connect: Connections, http: Http, topic: str) -> None:
    consumer = connect(sample_rate=50).subscribe(topic, ready=400)
    connect().call(f"MPUB {topic}", batch(*payloads(400)))
    assert consumer.take(50) != payloads(50)
    wait_until(lambda: (main := http.channels(topic)["main"])["depth"] + main["in_flight_count"] < 250, "half is dropped")


def test_only_a_client_that_ignores_heartbeats_is_disconnected(connect: Connections, topic: str) -> None:
    silent, answering, without = (connect(heartbeat_interval=interval) for interval in (1000, 1000, -1))
    for _ in range(3):
        assert answering.step() is None
    for client in (answering, without):
        client.publish(topic, b"x")
    assert set(silent.until_closed()) == {HEARTBEAT}


def test_a_consumer_that_reads_late_gets_everything(connect: Connections, topic: str) -> None:
    """The messages exceed the socket's buffers, and the consumer's commands must still be served."""
    slow, other = connect().subscribe(topic), connect().subscribe(f"{topic}-other")
    bodies = [payload.ljust(150_000) for payload in payloads(60)]
    connect().publish(topic, *bodies)
    slow.send(f"PUB {topic}-other", b"x")
    assert other.take(1) == [b"x"]
    slow.expect_ok()
    assert slow.take(len(bodies)) == bodies
