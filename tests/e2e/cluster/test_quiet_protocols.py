"""The state of Kafka, MQTT, AMQP and NSQ clients leaves memory when they have left, and its deadlines still apply."""

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Kafka, Record, pulsar_client, pulsar_write, send
from e2e.mqtt.clients import Mqtt, will
from e2e.nsq.client import Nsq
from harness import footprint
from harness.cluster import BROKERS, Cluster
from harness.presets import variables
from harness.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.slow(1)

DELAY_S = 40


@pytest.fixture
def quiet(binary: str, etcd: str, tmp_path: Path) -> Iterator[Cluster]:
    settings, ports = variables("broker_service", idle_timeout_ms="1000"), ("pulsar", "http", "kafka", "mqtt", "amqp", "nsq")
    with Cluster(binary, tmp_path, etcd, settings=settings, broker_ports=ports) as cluster:
        cluster.start(len(BROKERS))
        yield cluster


def addresses(cluster: Cluster, protocol: str) -> list[str]:
    return [cluster.address(name, protocol) for name in BROKERS]


def await_total(cluster: Cluster, name: str, total: int) -> None:
    def is_reached() -> bool:
        time.sleep(0.5)
        return sum(cluster.metric(name)) == total

    wait_until(is_reached, f"{name} is {total}", 180)


def await_release(cluster: Cluster) -> None:
    await_total(cluster, "(?:geminga_state_shards|pulsar_broker_topics_count)", 0)
    wait_until(lambda: footprint.open_ledgers(cluster) == 0, "all ledgers are closed")


def test_released_state_returns_on_demand(quiet: Cluster) -> None:
    group = {"bootstrap.servers": quiet.bootstrap, "group.id": "group"}
    with Mqtt(*addresses(quiet, "mqtt")) as mqtt, Amqp(*addresses(quiet, "amqp")) as amqp:
        mqtt.client().publish("state", b"retained", retain=True)
        mqtt.client("device", persistent=True).subscribe("commands")
        mqtt.client("worker", persistent=True).subscribe("$share/workers/commands")
        amqp.channel().queue("jobs", x_message_ttl=3_600_000, x_max_length=5, x_dead_letter_exchange="amq.fanout")
        amqp.channel().publish("jobs", b"unread")
    with Nsq(quiet.address(BROKERS[0], "nsq")) as nsq:
        nsq.subscribe("events", ready=0).publish("events", b"event")
    with Kafka(quiet.bootstrap) as kafka, closing(Consumer(group)) as consumer:
        producer = kafka.transactional()
        producer.begin_transaction()
        send(producer, "orders", [Record(None, b"order")] * 2)
        producer.commit_transaction(TIMEOUT_S)
        consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    await_release(quiet)
    assert [sum(quiet.metric(name)) for name in ("geminga_mqtt_sessions", "geminga_group_lag_messages")] == [2, 1]

    with pulsar_client(quiet.url) as client:
        for topic in ("mqtt", "jobs", "orders"):
            client.create_producer(topic).send(b"added", partition_key="commands")
    await_total(quiet, "geminga_group_lag_messages", 2)
    with Mqtt(*addresses(quiet, "mqtt")) as mqtt, Amqp(*addresses(quiet, "amqp")) as amqp:
        assert [mqtt.client(name, persistent=True).receive(1) for name in ("device", "worker")] == [[b"added"]] * 2
        assert mqtt.client().subscribe("state").receive(1) == [b"retained"]
        deliveries = [amqp.channel().get("jobs") for _ in BROKERS]
        assert [(it.body, it.method.redelivered) for it in deliveries] == [(b"unread", False), (b"added", False)]
    with Nsq(quiet.address(BROKERS[1], "nsq")) as nsq:
        assert nsq.subscribe("events").take(1) == [b"event"]


@pytest.mark.long
def test_mqtt_wills_and_expiry_need_no_client(quiet: Cluster) -> None:
    with Mqtt(*addresses(quiet, "mqtt")) as mqtt:
        mqtt.client("device", persistent=True).subscribe("commands")
        mqtt.client(SessionExpiryInterval=DELAY_S + 5, will=will("last", retain=True, WillDelayInterval=DELAY_S)).crash()
    await_release(quiet)
    assert sum(quiet.metric("geminga_mqtt_sessions")) == 2
    await_total(quiet, "geminga_mqtt_sessions", 1)
    assert sum(quiet.metric("geminga_tenant_in_messages_total")) == 1, "the will is published"
    await_release(quiet)
    # The subscriber's released shard must not hold the messages that it does not need.
    pulsar_write(quiet.url, "mqtt", [Record(b"telemetry", b"unwanted")])
    await_total(quiet, "(?:pulsar_broker_msg_backlog|geminga_unloaded_topics_incomplete)", 0)
    pulsar_write(quiet.url, "mqtt", [Record(b"commands", b"queued")])
    await_total(quiet, "geminga_state_shards", 1)
    await_release(quiet)
    with Mqtt(*addresses(quiet, "mqtt")) as mqtt:
        assert mqtt.client("device", persistent=True).receive(1) == [b"queued"]


@pytest.mark.long
def test_amqp_follows_moves_and_deletions_without_a_client(quiet: Cluster) -> None:
    path = "/admin/v2/namespaces/public/deleted"
    quiet.rest(BROKERS[0], "PUT", path)
    with Amqp(*addresses(quiet, "amqp")) as amqp:
        exchange, channel = amqp.channel(virtual_host="public/deleted").exchange("direct"), amqp.channel()
        channel.bound("amq.fanout")
        channel.publish(channel.queue(x_message_ttl=1000 * DELAY_S, x_dead_letter_exchange="amq.fanout"), b"late")
    await_release(quiet)
    quiet.rest(BROKERS[0], "DELETE", path)
    quiet.swap_bundles()
    await_total(quiet, "geminga_tenant_in_messages_total", 2)
    quiet.rest(BROKERS[0], "PUT", path)
    with Amqp(*addresses(quiet, "amqp")) as amqp:
        assert not amqp.channel(virtual_host="public/deleted").exists(exchange, "exchange")
