"""A Kafka mirror of the peer, with its login, a topic that is being copied and one that was promoted."""

from confluent_kafka import TopicPartition

from e2e.kafka import wire
from e2e.kafka.clients import Kafka, commit, result, sasl_plain
from harness.waiting import wait_until

from .. import traffic
from ..deployment import PEER_HTTP, PEER_KAFKA, Deployment
from .kafka import records

MIRROR = {
    "bootstrapServers": [PEER_KAFKA],
    "topics": "live|promoted",
    "groups": "billing",
    "sasl": {"mechanism": "PLAIN", "username": "public/default", "password": "none"},
    "schemaRegistry": {"url": f"http://{PEER_HTTP}/registry/public/default"},
}


def connect(server: Deployment, name: str) -> Kafka:
    return Kafka(server.addresses["kafka"], **sasl_plain(f"{name}/main"))


def await_copy(server: Deployment, name: str, end: int) -> None:
    """The source has deleted its first two records."""
    with connect(server, name) as kafka:
        expected = dict(enumerate(records(2, end), 2))
        wait_until(lambda: "live" in kafka.topics() and kafka.log("live") == expected, "the records are copied")


def write(server: Deployment, name: str) -> None:
    namespace = traffic.create_namespace(server, name)
    with Kafka(server.peer.addresses["kafka"]) as source:
        for topic in ("live", "promoted"):
            source.write(source.topic(1, topic, retention_ms=-1), records(0, 4))
        result(source.admin.delete_records([TopicPartition("live", 0, 2)]))
        commit(source.consumer("billing"), TopicPartition("promoted", 0, 3))
    server.rest("PUT", f"namespaces/{namespace}/mirror", MIRROR)
    await_copy(server, name, 4)
    server.geminga("admin", "mirror", "promote", namespace, "promoted")


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with Kafka(server.peer.addresses["kafka"]) as source:
        assert source.write("live", records(4, 6)) == [4, 5]
    await_copy(server, name, 6)
    with connect(server, name) as kafka, wire.Connection(kafka.address) as connection:
        assert kafka.write("promoted", records(4, 5)) == [4]
        assert kafka.committed("billing", "promoted") == 3
        connection.login(f"{name}/main", "none")
        assert connection.produce("live", wire.batch(records(6, 7)))[0] != 0, "a mirror topic took a producer"


def after_restart(server: Deployment, name: str, saved: None) -> None:
    server.geminga("admin", "mirror", "promote", f"{name}/main", "live")
    with connect(server, name) as kafka:
        assert kafka.write("live", records(6, 7)) == [6]
        assert (kafka.read("live"), kafka.read("promoted")) == (records(2, 7), records(0, 5))
