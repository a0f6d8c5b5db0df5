"""A real S3 server behind a link with little bandwidth or a high latency."""

import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from unittest import mock

import pulsar
import pytest

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Kafka
from e2e.mixed.test_all_pairs import PROTOCOLS, TOPIC, Clients, expected
from harness.names import TOPICS
from harness.object_class import object_class
from harness.ports import port_names
from harness.rest import metric
from harness.server import PLAIN_PORTS, Server
from harness.waiting import wait_until

MESSAGE = bytes(500_000)
# More than the broker accepts.
UNACKNOWLEDGED_MAX = 600
OTHER_PROTOCOLS = " ".join(PROTOCOLS[1:])
# Megabytes per second, and the seconds that are added to each request.
LINKS = [(2, 0.1), (6, 1.5), (20, 3)]


def start(binary, root, store, protocols=""):
    ports = [*port_names(protocols), *PLAIN_PORTS]
    return Server(binary, root / "data", ports=ports, environment=object_class("standalone", root, store.url))


def connect(url):
    return closing(pulsar.Client(url, operation_timeout_seconds=120, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)))


def admin(server, *arguments):
    return subprocess.run([server.binary, "admin", *arguments, f"--http={server.http}"], capture_output=True, text=True).stdout


def producer_of(client):
    return client.create_producer("flood", send_timeout_millis=0, batching_enabled=False, max_pending_messages=0)


def send_burst(producer, megabytes):
    """Returns when all messages are acknowledged, and fails if none is for a minute."""
    results, sent, count = [], 0, megabytes * 1_000_000 // len(MESSAGE)
    while (before := len(results)) < count:
        while sent < min(count, before + UNACKNOWLEDGED_MAX):
            producer.send_async(MESSAGE, lambda result, _: results.append(result))
            sent += 1
        wait_until(lambda before=before: len(results) > before, f"more than {before} of {count} messages are acknowledged")
    assert set(results) == {pulsar.Result.Ok}


@contextmanager
def flood(url: str, megabytes: int) -> Iterator[None]:
    """Keeps this much unacknowledged."""
    room, stopping = threading.Semaphore(megabytes * 1_000_000 // len(MESSAGE)), threading.Event()

    def send(producer):
        while not stopping.is_set():
            if room.acquire(timeout=0.1):
                producer.send_async(MESSAGE, lambda *_: room.release())

    with connect(url) as client:
        producer = producer_of(client)
        thread = threading.Thread(target=send, args=[producer])
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()
            producer.flush()


def write_and_read(server):
    """All protocols read first, because NSQ repeats a message that stays unread during five slow writes."""
    with Clients(server.address_of) as clients:
        clients.write("pulsar")
        for reader in PROTOCOLS:
            assert list(clients.read(reader, 1)) == [expected("pulsar", reader)]
        for writer in PROTOCOLS[1:]:
            clients.write(writer)
        assert list(clients.read("pulsar", len(PROTOCOLS))) == [expected(writer, "pulsar") for writer in PROTOCOLS]


def test_a_burst_on_a_slow_link_is_sent_once(binary, store, tmp_path):
    with start(binary, tmp_path, store) as server, connect(server.url) as client:
        producer = producer_of(client)
        producer.send(b"starts the log")
        with store.slowed(0.1, 6) as link:
            send_burst(producer, 20)
            assert link.repeated <= link.carried / 10
            assert "uploads fill the link" in admin(server, "explain", "flood")


def test_explain_names_the_settings_of_a_kafka_producer_that_waits_for_its_requests(binary, store, tmp_path):
    with start(binary, tmp_path, store, "kafka") as server, Kafka(server.address_of("kafka")) as kafka:
        topic = kafka.topic(1)
        # The defaults of the Java client.
        producer = kafka.producer(max_in_flight=5, batch_size=16_384)
        idle = kafka.producer()
        idle.produce(topic, b"once")
        idle.flush()

        def explained_under_load():
            for _ in range(3000 - len(producer)):
                producer.produce(topic, bytes(1000))
            producer.poll(0)
            return "batch.size" in admin(server, "explain", topic)

        with store.slowed(0.1):
            wait_until(explained_under_load, "explain names the client's settings")
        producer.purge(in_flight=False)
        producer.flush()
        assert "Nothing holds back publishing" in admin(server, "explain", topic)


def test_amqp_is_confirmed_by_a_slow_store_and_explain_names_it(binary, store, tmp_path):
    with start(binary, tmp_path, store, "amqp") as server, Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel()
        queue = channel.queue()
        channel.publish(queue, b"fast")
        with store.slowed(1.5):
            channel.publish(queue, b"slow", b"still slow")
            assert "which is slow: a request takes" in admin(server, "explain", queue)


@pytest.mark.long
@pytest.mark.parametrize("delay_s", [0.1, 3])
@pytest.mark.parametrize("rate", [2, 6, 20])
def test_uploads_fill_the_link(binary, store, tmp_path, rate, delay_s):
    with store.slowed(delay_s, rate) as link, start(binary, tmp_path, store) as server, connect(server.url) as client:
        producer = producer_of(client)
        producer.send(b"starts the log")
        begun = time.monotonic()
        send_burst(producer, max(100, 50 * rate))
        used, repeated = link.carried / (link.bytes_per_s * (time.monotonic() - begun)), link.repeated / link.carried
        print(f"figure: {rate} MB/s, {delay_s} s added: {used:.0%} of the link used, {repeated:.1%} of the bytes repeated")
        assert used >= 0.7 and repeated <= 0.1
        assert metric(server.http, "geminga_wal_recoveries_total") == [0]


@pytest.mark.long
def test_a_recovery_on_a_slow_link_sends_the_log_once(binary, store, tmp_path):
    with start(binary, tmp_path, store) as server:
        with connect(server.url) as client:
            client.subscribe("flood", "keeps").close()
            send_burst(producer_of(client), 60)
        server.kill()
        with store.slowed(0.1, 2) as link, connect(server.start().url) as client:
            send_burst(producer_of(client), 1)
            assert 60e6 < link.carried < 66e6


@pytest.mark.long
@pytest.mark.parametrize(("rate", "delay_s"), LINKS)
def test_all_protocols_advance_on_a_full_link(binary, store, tmp_path, rate, delay_s):
    with store.slowed(delay_s, rate), start(binary, tmp_path, store, OTHER_PROTOCOLS) as server:
        server.rest("PUT", f"{TOPICS}/{TOPIC}/partitions", 1)
        # A namespace's first MQTT subscription takes several writes in a row, each behind the flood's backlog.
        with flood(server.url, round(rate * (2 + delay_s))), mock.patch("e2e.mqtt.clients.TIMEOUT_S", 240):
            write_and_read(server)
            text = admin(server, "doctor")
            assert "cannot" not in text and (delay_s < 1 or "is slow" in text), text
        assert metric(server.http, "geminga_wal_recoveries_total") == [0]


@pytest.mark.long
def test_dead_letters_outlast_their_queue(binary, store, tmp_path):
    with start(binary, tmp_path, store, "amqp") as server, Amqp(server.address_of("amqp")) as amqp:
        channel, count = amqp.channel(), 80
        target = channel.queue()
        source = channel.queue(x_dead_letter_exchange="", x_dead_letter_routing_key=target)
        channel.publish(source, *[bytes(100_000)] * count)
        tags = [channel.get(source).tag for _ in range(count)]
        with store.slowed(3, 2):
            channel.basic_nack(tags[-1], multiple=True, requeue=False)
            channel.queue_delete(source)
        channel.await_depth(target, count)


@pytest.mark.long
def test_history_is_read_once_over_a_slow_downlink(binary, store, tmp_path):
    answer, link, carried = store.proxy.answer, threading.Lock(), []

    def limited(request, status, headers, text, fate):
        answer(request, status, {"Content-Length": str(len(text))} | headers, b"", None)
        for at in range(0, len(text), 32_000):
            piece = text[at : at + 32_000]
            with link:
                time.sleep(len(piece) / 2e6)
                carried.append(len(piece))
            request.wfile.write(piece)

    with start(binary, tmp_path, store) as server:
        with connect(server.url) as client:
            client.subscribe("flood", "keeps").close()
            send_burst(producer_of(client), 20)
        server.kill()
        with mock.patch.object(store.proxy, "answer", limited), connect(server.start().url) as client:
            consumer = client.subscribe("flood", "keeps")
            for _ in range(40):
                assert consumer.receive(60_000).data() == MESSAGE
            assert sum(carried) < 46e6, "the recovery and the consumer each read 20 MB"
