"""No way in or out escapes a tenant's rates. Only lower bounds of time are checked, which load cannot break."""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pulsar
import pytest

from e2e.amqp.clients import Amqp
from e2e.kafka import wire
from e2e.kafka.clients import Kafka, numbered, pulsar_client
from e2e.mqtt.clients import Mqtt
from e2e.nsq.client import Nsq
from harness.names import TOPICS, payloads, unique
from harness.rest import request
from harness.server import Server
from harness.waiting import wait_until

RATE, COUNT = 20, 36


@contextmanager
def quota(server: Server, **rates: int) -> Iterator[None]:
    server.rest("POST", "tenants/public/quota", rates)
    try:
        yield
    finally:
        server.rest("POST", "tenants/public/quota", {})


def published(server: Server) -> int:
    return int(server.rest("GET", "tenants/public/usage")["msgInCounter"])


def http(server: Server, topic: str, count: int = COUNT) -> None:
    body = json.dumps({"messages": [{"payload": "x"}] * count})
    _, text = request(server.rest.url, "POST", f"/topics/{TOPICS}/{topic}", body)
    assert [result["errorCode"] for result in json.loads(text)["messagePublishResults"]] == [0] * count


def concurrent_http(server: Server, topic: str) -> None:
    with ThreadPoolExecutor(COUNT) as pool:
        list(pool.map(lambda _: http(server, topic, 1), range(COUNT)))


def pulsar_burst(server: Server, topic: str) -> None:
    results: list[Any] = []
    with pulsar_client(server.url) as client:
        producer = client.create_producer(topic, batching_enabled=False)
        for payload in payloads(COUNT):
            producer.send_async(payload, lambda result, _: results.append(result))
        wait_until(lambda: results == [pulsar.Result.Ok] * COUNT, "all sends have a receipt")


def kafka_connections(server: Server, topic: str) -> None:
    for offset in range(COUNT):
        with wire.Connection(server.address_of("kafka")) as connection:
            assert connection.produce(topic, wire.batch(numbered(1))) == (0, offset)


def mqtt_burst(server: Server, topic: str) -> None:
    with Mqtt(server.address_of("mqtt")) as mqtt:
        mqtt.client().publish(topic, *payloads(COUNT))


def amqp_burst(server: Server, topic: str) -> None:
    with Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel(confirms=False)
        channel.publish(channel.queue(topic), *payloads(COUNT))
        channel.await_depth(topic, COUNT)


def nsq_connections(server: Server, topic: str) -> None:
    for payload in payloads(COUNT):
        with Nsq(server.address_of("nsq")) as nsq:
            nsq.publish(topic, payload)


@pytest.fixture
def topic(server: Server) -> str:
    name = unique("topic")
    server.rest("PUT", f"{TOPICS}/{name}")
    return name


@pytest.mark.parametrize(
    "publish", [http, concurrent_http, pulsar_burst, kafka_connections, mqtt_burst, amqp_burst, nsq_connections]
)
def test_publish_rate(server: Server, topic: str, publish: Callable[[Server, str], None]) -> None:
    before, began = published(server), time.monotonic()
    with quota(server, publishRateInMsgs=RATE):
        publish(server, topic)
        # The first second's worth is a burst, and the last message does not wait for its own token.
        assert time.monotonic() - began >= (COUNT - RATE - 1) / RATE
    assert published(server) - before == COUNT


def test_a_large_batch_does_not_stall_small_senders(server: Server, topic: str) -> None:
    with quota(server, publishRateInMsgs=10), wire.Connection(server.address_of("kafka")) as connection:
        assert connection.produce(topic, wire.batch(numbered(2000))) == (0, 0)
        http(server, topic, 3)


def test_removing_a_rate_ends_the_wait(server: Server, topic: str) -> None:
    before = published(server)
    with ThreadPoolExecutor() as pool:
        with quota(server, publishRateInBytes=1):
            sent = pool.submit(pulsar_burst, server, topic)
            wait_until(lambda: server.rest("GET", f"{TOPICS}/{topic}/stats")["publishRateLimitedTimes"] > 1, "a send waits")
            assert published(server) - before < COUNT
        sent.result()


def test_a_slow_redrive_continues_without_duplicates(server: Server, topic: str) -> None:
    letters = unique("letters")
    server.rest("PUT", f"{TOPICS}/{letters}")
    server.rest("PUT", f"{TOPICS}/{letters}/subscription/redrive")
    http(server, letters, 500)
    path, before = f"{TOPICS}/{letters}/subscription/redrive/redrive", published(server)
    with quota(server, publishRateInMsgs=RATE):
        first = server.rest("POST", path, {"to": topic})
    assert sum(first["redriven"].values()) == published(server) - before < 500
    server.rest("POST", path, {"to": topic, "from": first["next"]})
    assert published(server) - before == 500


def test_new_kafka_connections_obey_the_dispatch_rate(server: Server, topic: str) -> None:
    with Kafka(server.address_of("kafka")) as kafka, quota(server, dispatchRateInBytes=1):
        kafka.write(topic, numbered(1))
        for _ in range(5):
            with wire.Connection(kafka.address) as connection:
                assert connection.fetch_error(topic) == 0
    assert server.rest("GET", f"{TOPICS}/{topic}/stats")["msgOutCounter"] == 1


@pytest.mark.long
def test_an_amqp_channel_closes_after_more_than_a_minute_of_waiting(server: Server, topic: str) -> None:
    before = published(server)
    with quota(server, publishRateInMsgs=RATE), Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel(confirms=False)
        channel.publish(channel.queue(topic), *payloads(70 * RATE))
        channel.close()
    assert published(server) - before == 70 * RATE
