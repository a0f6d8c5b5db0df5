"""A tenant, namespace or topic that is deleted leaves nothing behind, and nothing to a new one of its name."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_INVALID, TopicPartition
from pika.exceptions import ConnectionClosedByBroker

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Record, kafka_at, pulsar_write, send
from e2e.mqtt.clients import Mqtt, will
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client, bodies, refused
from harness import footprint
from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE, TOPICS, unique
from harness.presets import standalone, two_brokers
from harness.rest import call, metric, request
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

TENANT, PATH, SCHEMA = "tenants/public", f"namespaces/{NAMESPACE}", f"schemas/{NAMESPACE}/planned/schema"


class Broker(ExitStack):
    """The clients of all protocols on one broker."""

    def __init__(self, address: Callable[[str], str]) -> None:
        super().__init__()
        self.address, self.http = address, f"http://{address('http')}"
        self.kafka, self.mqtt = self.enter_context(kafka_at(address("kafka"))), self.enter_context(Mqtt(address("mqtt")))
        self.amqp, self.rocketmq = self.enter_context(Amqp(address("amqp"))), self.enter_context(Client(address("rocketmq")))

    def rest(self, method: str, path: str, body: object = None) -> Any:
        return call(self.http, method, f"/admin/v2/{path}", body)

    def status(self, method: str, path: str) -> int:
        return request(self.http, method, f"/admin/v2/{path}")[0]

    def use(self) -> None:
        self.rest("POST", SCHEMA, {"type": "STRING", "schema": "", "properties": {}})
        self.rest("PUT", f"{TOPICS}/orders/partitions", 1)
        pulsar_write(f"pulsar://{self.address('pulsar')}", "orders", [Record(None, b"order")])
        producer = self.kafka.transactional("billing", allow_auto_create_topics=False)
        producer.begin_transaction()
        assert send(producer, "orders", [Record(None, b"order")]) == [1]
        producer.commit_transaction(TIMEOUT_S)
        self.kafka.consumer().commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
        self.device = self.mqtt.client("device", persistent=True, will=will("state", retain=True, WillDelayInterval=600))
        assert (self.device.session_present, self.device.subscribe("state").drain("state")) == (False, [])
        self.device.subscribe("$share/workers/state").publish("state", b"retained", retain=True)
        self.channel = self.amqp.channel()
        exchange = self.channel.exchange("fanout")
        for name in ("durable", "transient"):
            assert self.channel.depth(self.channel.bound(exchange, name=name, durable=name == "durable")) == 0
        self.channel.publish("", b"job", exchange=exchange)
        self.enter_context(Nsq(self.address("nsq"))).subscribe("events", ready=0).publish("events", b"event")
        self.rocketmq.send_half("orders", b"undecided")

    def delete_namespace(self) -> None:
        def attempt() -> bool:
            # Connected clients can create a topic again.
            for listing, suffix in ((f"{TOPICS}/partitioned", "/partitions"), (f"{PATH}/topics?includeSystemTopic=true", "")):
                for topic in self.rest("GET", listing):
                    self.rest("DELETE", f"{topic.replace('://', '/')}{suffix}?force=true")
            return self.status("DELETE", PATH) == 204

        self.rest("POST", f"{PATH}/autoTopicCreation", {"allowAutoTopicCreation": False})
        wait_until(attempt, "the namespace is deleted")

    def assert_empty(self) -> None:
        wait_until(lambda: self.status("GET", PATH) == 200, "the namespace exists")
        assert "incarnation" not in self.rest("GET", PATH)
        assert [self.rest("GET", f"{PATH}/{kind}") for kind in ("groups", "mqttSessions", "amqpQueues")] == [[], [], []]
        assert all(it["name"].startswith("amq.") for it in self.rest("GET", f"{PATH}/amqpExchanges"))
        assert self.status("GET", SCHEMA) == 404
        wait_until(lambda: self.rest("GET", f"{TENANT}/usage")["msgInCounter"] == 0, "the usage starts again")


def create_again_at_once(first: Broker, second: Broker) -> None:
    first.use()
    tenant = first.rest("GET", TENANT)
    first.delete_namespace()
    first.rest("DELETE", TENANT)
    second.rest("PUT", TENANT, tenant)
    second.rest("PUT", PATH)
    second.assert_empty()
    first.device.await_disconnect()
    with pytest.raises(ConnectionClosedByBroker):
        first.channel.wait(lambda: False, "the connection is closed")
    first.assert_empty()
    second.use()


@pytest.fixture
def own_cluster(binary: str, etcd: str, protocol_under_test: str, tmp_path: Path) -> Iterator[Cluster]:
    with two_brokers(binary, tmp_path, protocol_under_test, lease_ms=60_000) as cluster:
        cluster.spread_bundles()
        yield cluster


def test_a_tenant_starts_again_empty(binary: str, protocol_under_test: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, protocol_under_test) as server:
        with Broker(server.address_of) as first, Broker(server.address_of) as second:
            create_again_at_once(first, second)
        server.restart()
        with Broker(server.address_of) as broker:
            assert broker.amqp.channel().depth("durable") == 1, "the new state stays"
            broker.delete_namespace()
        wait_until(lambda: metric(server.http, "bookie_ledgers_count") == [0], "no ledger is left")


def test_a_tenant_leaves_no_key_in_a_cluster(own_cluster: Cluster) -> None:
    own_cluster.split_bundles()
    first, second = (Broker(partial(own_cluster.address, name)) for name in BROKERS)
    with first, second:
        create_again_at_once(first, second)
        second.delete_namespace()
        second.rest("DELETE", TENANT)

    def assert_freed() -> bool:
        assert [key for key in footprint.keys(own_cluster) if "public" in key or key.startswith(("l/", "del/"))] == []
        return True

    wait_until(assert_freed, "no key is left", ignoring=(AssertionError,))


@pytest.mark.needs_bookies
def test_a_crash_during_the_sweep_brings_nothing_back(own_cluster: Cluster) -> None:
    address, bookies = partial(own_cluster.address, BROKERS[0]), own_cluster.names("bookie")
    with Broker(address) as broker:
        broker.amqp.channel().exchange("fanout")
        own_cluster.kill(*bookies)
        broker.rest("DELETE", PATH)
    own_cluster.kill(*BROKERS)
    assert any(key.startswith(f"cl/{NAMESPACE}") for key in footprint.keys(own_cluster))
    for name in bookies:
        own_cluster.start_bookie(name)
    # Brokers create the default namespace when they start.
    for name in BROKERS:
        own_cluster.start_broker(name)
    with Broker(address) as broker:
        broker.assert_empty()


@pytest.mark.parametrize("suffix", ["", "/partitions"])
def test_a_topic_inherits_no_offsets_and_no_half_messages(server: Server, suffix: str) -> None:
    topic, other = unique("deleted"), unique("kept")
    path, partitions = f"{TOPICS}/{topic}{suffix}", 1 if suffix else None
    server.rest("PUT", path, partitions)
    with kafka_at(server.address_of("kafka")) as kafka, Client(server.address_of("rocketmq")) as client:
        kafka.consumer().commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
        old, kept = [client.send_half(topic, b"old") for _ in range(300)], client.send_half(other, b"kept")
    server.rest("DELETE", f"{path}?force=true")
    server.rest("PUT", path, partitions)
    server.restart()
    with kafka_at(server.address_of("kafka")) as kafka, Client(server.address_of("rocketmq")) as client:
        assert kafka.consumer().committed([TopicPartition(topic, 0)], TIMEOUT_S)[0].offset == OFFSET_INVALID
        for half in old:
            with refused("INVALID_TRANSACTION_ID"):
                client.end(topic, half)
        client.end(topic, client.send_half(topic, b"new"))
        client.end(other, kept)
        assert [bodies(client.consumer(name, "group").consume(1)) for name in (topic, other)] == [[b"new"], [b"kept"]]
