"""Queues and exchanges in the REST API, the CLI, the console and the metrics, through each of two brokers."""

from pathlib import Path

import pytest
from pika.exceptions import ConnectionClosedByBroker

from e2e.views import MARKUP_NAME, assert_shown, delete, listed
from harness.cluster import BROKERS, Cluster
from harness.names import payloads
from harness.presets import cluster_up, standalone
from harness.waiting import wait_until

from .clients import Amqp, Channel


def test_a_queue_is_shown_and_deleted(stable_cluster: Cluster, channel: Channel, durable: bool) -> None:
    channel.publish(channel.queue(MARKUP_NAME, durable, x_max_length=777), *payloads(5))
    channel.basic_qos(prefetch_count=2)
    channel.consume(MARKUP_NAME)
    channel.receive(2)
    queue = listed(stable_cluster, "amqpQueues", MARKUP_NAME)
    assert (queue["ready"], queue["unacked"], queue["consumers"], bool(queue["topic"])) == (3, 2, 1, durable)
    assert_shown(stable_cluster, "queues", "777")
    delete(stable_cluster, "queues")
    channel.wait(lambda: not channel.pika.consumer_tags, "the consumer is cancelled")
    assert not channel.exists(MARKUP_NAME)


def test_an_exchange_is_shown_and_deleted(stable_cluster: Cluster, channel: Channel) -> None:
    channel.exchange_declare(MARKUP_NAME, "topic")
    queue = channel.bound(MARKUP_NAME, "a.#")
    (binding,) = listed(stable_cluster, "amqpExchanges", MARKUP_NAME)["bindings"]
    assert (binding["destination"], binding["routingKey"]) == (queue, "a.#")
    assert_shown(stable_cluster, "exchanges", queue)
    delete(stable_cluster, "exchanges")
    assert not channel.exists(MARKUP_NAME, "exchange")


def test_a_deleted_namespace_starts_again_empty(stable_cluster: Cluster, amqp: Amqp) -> None:
    path = "/admin/v2/namespaces/public/temporary"
    stable_cluster.rest(BROKERS[0], "PUT", path)
    channel = amqp.channel(virtual_host="public/temporary")
    channel.publish(channel.queue("orders", durable=False), b"x")
    stable_cluster.rest(BROKERS[0], "DELETE", path)
    with pytest.raises(ConnectionClosedByBroker):
        channel.wait(lambda: False, "the connection is closed")
    stable_cluster.rest(BROKERS[1], "PUT", path)
    channel = amqp.channel(virtual_host="public/temporary")
    assert not channel.exists("orders") and channel.depth(channel.queue("orders", durable=False)) == 0


def test_the_default_namespace_is_configurable(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "amqp", "--amqp-namespace=shop/main") as server, Amqp(server.address) as amqp:
        namespace = server.create_tenant("shop")
        assert amqp.channel(virtual_host=namespace).exists(amqp.channel().queue())


def test_metrics(stable_cluster: Cluster, channel: Channel, other: Channel) -> None:
    wait_until(lambda: stable_cluster.metric("geminga_amqp_connections") == [1, 1], "each broker counts its connection")
    other.connection.close()
    wait_until(lambda: stable_cluster.metric("geminga_amqp_connections") == [1, 0], "one connection is left")


def test_cluster_up_opens_an_amqp_port(binary: str, etcd: str, tmp_path: Path) -> None:
    with cluster_up(binary, tmp_path, "amqp") as address, Amqp(address) as amqp:
        channel = amqp.channel()
        channel.publish(channel.queue(), b"x", mandatory=True)
