"""Named listeners: an address for each broker, and one address for all behind a load balancer."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec
from confluent_kafka.cimpl import NewPartitions

from e2e.cluster.load_balancer import LoadBalancer
from harness.cluster import BROKERS, Cluster
from harness.ports import free_port
from harness.presets import NO_BALANCING, variables
from harness.rest import Admin
from harness.security import token, write_files
from harness.server import PLAIN_PORTS, Server

from .clients import TIMEOUT_S, Kafka, acquire, commit, numbered, receive, refused, result, sasl_plain, send, unique
from .managed import Managed, acl

PARTITIONS = 8


def brokers(kafka: Kafka) -> set[str]:
    return {f"{broker.host}:{broker.port}" for broker in kafka.admin.list_topics(timeout=TIMEOUT_S).brokers.values()}


def test_a_mapped_port_of_a_standalone_server(binary: str, tmp_path: Path) -> None:
    port = free_port()
    mapped = LoadBalancer([f"127.0.0.1:{port}"]).url
    settings = variables("standalone", kafka_listeners=f"outside:kafka://{mapped}?bind={port}")
    with pytest.raises(RuntimeError, match="also needs kafka_port"):
        Server(binary, tmp_path / "data", environment=settings).start()
    with Server(binary, tmp_path / "data", ports=["kafka", *PLAIN_PORTS], environment=settings) as server:
        with Kafka(mapped) as outside, Kafka(server.address) as inside:
            assert (brokers(outside), brokers(inside)) == ({mapped}, {server.address})
            outside.write("orders", numbered(3))
            assert inside.read("orders") == numbered(3)


class Site:
    """Two brokers with authentication. `own` has an address for each, and `shared` leads to either."""

    def __init__(self, cluster: Cluster) -> None:
        ports = {name: (free_port(), free_port()) for name in BROKERS}
        self.cluster, self.own = cluster, {f"localhost:{own}" for own, _ in ports.values()}
        self.shared = LoadBalancer([f"127.0.0.1:{shared}" for _, shared in ports.values()]).url
        cluster.start(brokers=0)
        for name, (own, shared) in ports.items():
            listeners = f"own:kafka://localhost:{own},shared:kafka://{self.shared}?bind={shared}&relay"
            cluster.settings |= variables("broker", kafka_listeners=listeners)
            cluster.start_broker(name)

    def topic(self, kafka: Kafka) -> str:
        """Creates a topic with partitions on both brokers."""
        topic = kafka.topic(PARTITIONS)
        with Kafka(min(self.own), **sasl_plain("public/default", token("admin"))) as direct:
            leaders = {it.leader for it in direct.admin.list_topics(topic, TIMEOUT_S).topics[topic].partitions.values()}
        return topic if len(leaders) == 2 else self.topic(kafka)


@pytest.fixture(scope="module")
def site(binary: str, etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    root = tmp_path_factory.mktemp("site")
    write_files(root)
    secure = variables("broker", auth_token_secret_key_file=str(root / "secret.key"), auth_super_users="admin", lease_ms="6000")
    with Cluster(binary, root, etcd, settings=NO_BALANCING | secure, broker_ports=[*PLAIN_PORTS, "kafka"]) as cluster:
        yield Site(cluster)


@pytest.fixture
def outside(site: Site) -> Iterator[Kafka]:
    with Kafka(site.shared, **sasl_plain("public/default", token("admin"))) as kafka:
        yield kafka


def test_each_listener_gives_its_own_addresses(site: Site, outside: Kafka) -> None:
    with Kafka(min(site.own), **sasl_plain("public/default", token("admin"))) as kafka:
        assert (brokers(kafka), brokers(outside)) == (site.own, {site.shared})


def test_transactions_and_groups_through_one_address(site: Site, outside: Kafka) -> None:
    topic, producer = site.topic(outside), outside.transactional()
    groups = {unique("group"): protocol for protocol in ("classic", "consumer") * 3}
    producer.begin_transaction()
    for index in range(PARTITIONS):
        send(producer, topic, numbered(5, 5 * index), index)
    producer.commit_transaction(TIMEOUT_S)
    members = [outside.member(group, topic, protocol) for group, protocol in groups.items()]
    for group, member in zip(groups, members, strict=True):
        assert sorted(receive(member, 5 * PARTITIONS), key=lambda it: it.timestamp) == numbered(5 * PARTITIONS)
        commit(member, TopicPartition(topic, 3, 5))
        assert outside.committed(group, topic, 3) == 5
    assert sorted(name for name in outside.groups() if name in groups) == sorted(groups)
    described = outside.admin.describe_consumer_groups(list(groups))
    assert [len(future.result(TIMEOUT_S).members) for future in described.values()] == [1] * len(groups)
    ends = outside.admin.list_offsets({TopicPartition(topic, index): OffsetSpec.latest() for index in range(PARTITIONS)})
    assert [future.result(TIMEOUT_S).offset for future in ends.values()] == [5] * PARTITIONS


def test_a_record_on_one_broker_ends_the_wait_on_the_other(site: Site, outside: Kafka) -> None:
    topic, producer = site.topic(outside), outside.producer(acks=0)
    consumer = outside.consumer(fetch_wait_max_ms=30_000, socket_timeout_ms=120_000)
    consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
    for index in range(PARTITIONS):
        send(producer, topic, numbered(1, index), index)
        assert (message := consumer.poll(25)) is not None and message.partition() == index


def test_a_share_group_through_one_address(site: Site, outside: Kafka) -> None:
    topic, group = site.topic(outside), outside.configure_group(unique("group"), share_auto_offset_reset="earliest")
    for number in range(2):
        for index in range(PARTITIONS):
            outside.write(topic, numbered(1), index)
        member = outside.share_member(group, topic)
        found = sorted((message.partition(), message.offset()) for message in acquire(member, PARTITIONS))
        assert found == [(index, number) for index in range(PARTITIONS)]
        assert not any(member.commit_sync().values())
        member.close()
    result(outside.admin.delete_consumer_groups([group]))
    assert Admin(site.cluster.http, token("admin"))("GET", f"persistent/public/default/{topic}/subscriptions") == []


def test_a_relayed_user_has_only_its_own_rights(site: Site, outside: Kafka) -> None:
    """Adding partitions copies the subscriptions from both brokers, which must not need the right to read."""
    managed, topic = Managed(outside), site.topic(outside)
    rest, user = Admin(site.cluster.http, token("admin")), managed.user()
    rest("PUT", f"persistent/public/default/{topic}/subscription/first", "earliest")
    rest("PUT", f"persistent/public/default/{topic}/subscription/first/properties", {"team": "billing"})
    managed.add(acl(user, "ALTER", "topic", topic))
    with managed.login(user) as kafka:
        for index in range(PARTITIONS):
            with refused("TOPIC_AUTHORIZATION_FAILED"):
                kafka.write(topic, numbered(1), index)
    # Each connection leads to another broker, so one of them does not own the first partition.
    for count in range(PARTITIONS + 1, PARTITIONS + 5):
        with managed.login(user) as kafka:
            result(kafka.admin.create_partitions([NewPartitions(topic, count)]))
    for stats in rest("GET", f"persistent/public/default/{topic}/partitioned-stats")["partitions"].values():
        assert stats["subscriptions"]["first"]["subscriptionProperties"] == {"team": "billing"}


def test_one_address_outlives_a_broker(site: Site, outside: Kafka) -> None:
    topic, producer = site.topic(outside), outside.producer(enable_idempotence=True)
    member = outside.member(unique("group"), topic, "consumer")
    for number in range(2):
        for index in range(PARTITIONS):
            assert send(producer, topic, numbered(1, number), index) == [number]
        assert receive(member, PARTITIONS) == numbered(1, number) * PARTITIONS
        if number == 0:
            commit(member, *(TopicPartition(topic, index, 1) for index in range(PARTITIONS)))
            site.cluster.kill(BROKERS[0])
