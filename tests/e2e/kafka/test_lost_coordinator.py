"""librdkafka's transactional producer finds a group's next coordinator, although it caches the previous one."""

from collections.abc import Callable
from contextlib import suppress
from threading import Thread

import pytest
from confluent_kafka import KafkaException, Producer, TopicPartition

from harness.cluster import BROKERS, Cluster
from harness.server import Server

from .clients import TIMEOUT_S, Kafka, unique, wait_until


class Committer:
    """Commits the offsets of a group in transactions."""

    def __init__(self, kafka: Kafka) -> None:
        self.kafka, self.topic, self.group, self.offset = kafka, kafka.topic(), unique("group"), 0
        self.metadata = kafka.consumer(self.group).consumer_group_metadata()
        # A producer that hangs cannot be closed, so `kafka` does not own it.
        self.producer = Producer(kafka.config({"transactional_id": unique("transactional")}))
        self.producer.init_transactions(TIMEOUT_S)
        self.commit()

    def commit(self) -> None:
        self.producer.begin_transaction()
        self.producer.send_offsets_to_transaction([TopicPartition(self.topic, 0, self.offset + 1)], self.metadata, TIMEOUT_S)
        self.producer.commit_transaction(TIMEOUT_S)
        self.offset += 1

    def reconnect(self) -> None:
        """Runs a transaction without offsets, so that no new connection wakes the producer later."""
        self.producer.begin_transaction()
        self.producer.produce(self.topic, b"value")
        self.producer.commit_transaction(TIMEOUT_S)

    def known_brokers(self) -> int:
        """Returns 0 if the request went to a dead broker."""
        with suppress(KafkaException):
            return len(self.producer.list_topics(timeout=2).brokers)
        return 0

    def finish(self, event: Callable[[], object] = lambda: None) -> None:
        """Commits during `event`, and twice more. A thread does that, because librdkafka ignores the timeout."""
        last = None

        def run() -> None:
            while last is None or self.offset < last:
                self.commit()

        thread = Thread(target=run, daemon=True)
        thread.start()
        event()
        last = self.offset + 2
        thread.join(TIMEOUT_S)
        assert not thread.is_alive(), "the producer hangs"
        assert self.kafka.committed(self.group, self.topic) == self.offset >= last
        self.producer.close()

    def coordinator(self, cluster: Cluster) -> str:
        port = self.kafka.describe_group(self.group).coordinator.port
        return next(name for name in BROKERS if cluster.address(name, "kafka").endswith(f":{port}"))


def test_a_producer_that_was_idle_during_a_restart(server: Server) -> None:
    with Kafka(server.address) as kafka:
        committer = Committer(kafka)
        server.restart()
        committer.reconnect()
        committer.finish()


def test_a_producer_that_was_idle_while_the_coordinator_left(cluster: Cluster) -> None:
    with Kafka(cluster.bootstrap) as kafka:
        committer = Committer(kafka)
        victim = committer.coordinator(cluster)
        cluster.kill(victim)
        wait_until(lambda: committer.known_brokers() == 1, "the broker has left the metadata")
        committer.reconnect()
        cluster.start_broker(victim)
        committer.finish()


@pytest.mark.parametrize("kill", range(10))
def test_a_busy_producer(cluster: Cluster, kill: int) -> None:
    cluster.spread_bundles()
    with Kafka(cluster.bootstrap) as kafka:
        committer = Committer(kafka)
        victim = committer.coordinator(cluster)
        try:
            committer.finish(lambda: cluster.kill(victim))
        finally:
            cluster.start_broker(victim)
