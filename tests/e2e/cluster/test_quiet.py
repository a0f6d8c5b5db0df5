"""A cluster without clients releases its topics and ledgers, and serves them again on demand."""

from contextlib import closing
from pathlib import Path

import pulsar
from confluent_kafka import Consumer, TopicPartition

from harness import footprint
from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE
from harness.presets import variables
from harness.waiting import wait_until


def commit(cluster: Cluster, offset: int) -> None:
    with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "group"})) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)


def test_idle_topics_keep_their_backlog_lag_and_policies(binary: str, etcd: str, tmp_path: Path) -> None:
    settings = variables("broker_service", idle_timeout_ms="1000")
    with Cluster(binary, tmp_path, etcd, settings=settings, broker_ports=("pulsar", "http", "kafka")) as cluster:
        cluster.start(len(BROKERS))

        def total(name: str) -> float:
            return sum(cluster.metric(name))

        with closing(pulsar.Client(cluster.url)) as client:
            client.subscribe("orders", "billing").close()
            with closing(client.create_producer("orders")) as producer:
                for number in range(3):
                    producer.send(b"%d" % number)
            commit(cluster, 1)
            wait_until(lambda: total("pulsar_broker_topics_count") == footprint.open_ledgers(cluster) == 0, "all is released")
            commit(cluster, 2)
            wait_until(lambda: total("geminga_group_lag_messages") == 1, "the lag follows the commit")
            assert (total("pulsar_broker_msg_backlog"), total("pulsar_broker_topics_count")) == (3, 0)
            assert client.subscribe("orders", "billing").receive(30_000).data() == b"0"
        wait_until(lambda: total("pulsar_broker_topics_count") == 0, "the topic is unloaded again")
        cluster.rest(BROKERS[0], "POST", f"/admin/v2/namespaces/{NAMESPACE}/messageTTL", 1)
        wait_until(lambda: total("pulsar_broker_msg_backlog") == total("geminga_unloaded_topics_incomplete") == 0, "all expire")
