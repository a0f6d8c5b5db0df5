"""Two brokers: both protocols across brokers, bundle moves and splits, and kills."""

from pathlib import Path

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.cimpl import NewTopic

from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS
from harness.presets import cluster_up

from .clients import TIMEOUT_S, Kafka, commit, numbered, pulsar_read, pulsar_write, receive, result, send, unique, wait_until
from .kill_scenario import KillScenario

pytestmark = pytest.mark.slow(1)


def test_each_protocol_reads_the_other_across_brokers(cluster: Cluster) -> None:
    topic = unique("topic")
    for number, (owner, other) in enumerate([BROKERS, BROKERS[::-1]]):
        with Kafka(cluster.address(other, "kafka")) as kafka:
            if number == 0:
                kafka.topic(name=topic)
            cluster.place(f"{topic}-partition-0", owner)
            kafka.write(topic, numbered(10, 20 * number), enable_idempotence=True)
            pulsar_write(cluster.service_url(other), topic, numbered(10, 20 * number + 10), batching_enabled=True)
            assert kafka.read(topic) == pulsar_read(cluster.service_url(other), topic) == numbered(20 * number + 20)


def test_a_partition_lists_as_many_replicas_as_it_has_copies(cluster: Cluster) -> None:
    with Kafka(cluster.bootstrap) as kafka:
        result(kafka.admin.create_topics([NewTopic(topic := unique("topic"), 1, 5)]))

        def counts() -> set[int]:
            partitions = kafka.admin.list_topics(topic, TIMEOUT_S).topics[topic].partitions.values()
            return {len(nodes) for it in partitions for nodes in (it.replicas, it.isrs)}

        wait_until(lambda: counts() == {3}, "it lists the default write quorum")
        quorum = {"bookkeeperEnsemble": 2, "bookkeeperWriteQuorum": 2, "bookkeeperAckQuorum": 2}
        cluster.rest(BROKERS[0], "POST", f"/admin/v2/{TOPICS}/{topic}/persistence", quorum)
        wait_until(lambda: counts() == {2}, "it follows the policy")


def test_groups_and_transactions_survive_moves_and_splits(cluster: Cluster) -> None:
    with Kafka(cluster.bootstrap) as kafka:
        topic, producer = kafka.topic(), kafka.transactional(transaction_timeout_ms=300_000)
        members = {protocol: kafka.member(protocol, topic, protocol) for protocol in ("classic", "consumer")}
        member_ids: dict[str, list[str]] = {}
        coordinators: dict[str, set[int]] = {group: set() for group in members}
        for number, event in enumerate([lambda: None, cluster.swap_bundles, cluster.split_bundles]):
            producer.begin_transaction()
            send(producer, topic, numbered(5, 10 * number))
            event()
            send(producer, topic, numbered(5, 10 * number + 5))
            producer.commit_transaction(TIMEOUT_S)
            for group, member in members.items():
                assert kafka.committed(group, topic) == (10 * number or None)
                assert receive(member, 10) == numbered(10, 10 * number)
                commit(member, TopicPartition(topic, 0, 10 * number + 10))
                described = kafka.describe_group(group)
                ids = [item.member_id for item in described.members]
                assert ids == member_ids.setdefault(group, ids), "the member had to join again"
                coordinators[group].add(described.coordinator.id)
        assert all(len(nodes) == 2 for nodes in coordinators.values()), "a coordinator did not move"


def test_cluster_up_opens_a_kafka_port(binary: str, etcd: str, tmp_path: Path) -> None:
    with cluster_up(binary, tmp_path, "kafka") as address, Kafka(address) as kafka:
        kafka.write("orders", numbered(3))
        assert kafka.read("orders") == numbered(3)


def test_package_index_with_two_kills(cluster: Cluster, package_index: None) -> None:
    with Kafka(cluster.bootstrap) as kafka:
        KillScenario(cluster, kafka, records=4000).run(kills=2)


@pytest.mark.long
def test_package_index_with_ten_kills(cluster: Cluster, package_index: None) -> None:
    with Kafka(cluster.bootstrap) as kafka:
        KillScenario(cluster, kafka, records=None).run(kills=10)
