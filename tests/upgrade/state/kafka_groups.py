"""A Kafka group with configs and with static members of both protocols, and the position of `__consumer_offsets`."""

from contextlib import closing
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import ConfigResource, ResourceType

from e2e.kafka.clients import Kafka, commit, poll, result
from e2e.kafka.wire import int32, string
from harness.waiting import TIMEOUT_S, wait_until

from ..deployment import Deployment

SESSION_MS = 1_800_000
OFFSETS_TOPIC = "__consumer_offsets"


def join(kafka: Kafka, name: str, protocol: str) -> Consumer:
    """The instance id is the name of the protocol. A static member stays in its group when it closes."""
    timeouts = {"session_timeout_ms": SESSION_MS} if protocol == "classic" else {}
    return kafka.member(name, name, protocol, group_instance_id=protocol, max_poll_interval_ms=SESSION_MS, **timeouts)


def assignments(kafka: Kafka, name: str) -> dict[str, list[int]]:
    members = kafka.describe_group(name).members
    return {member.group_instance_id: [owned.partition for owned in member.assignment.topic_partitions] for member in members}


def feed_position(kafka: Kafka, name: str) -> int:
    """Returns the offset at which `__consumer_offsets` reports the group's commit for partition 0."""
    with closing(kafka.consumer()) as monitor:
        partitions = monitor.list_topics(OFFSETS_TOPIC, TIMEOUT_S).topics[OFFSETS_TOPIC].partitions
        monitor.assign([TopicPartition(OFFSETS_TOPIC, index, OFFSET_BEGINNING) for index in partitions])
        while (message := poll(monitor)).key() != b"\0\x01" + string(name) + string(name) + int32(0):
            pass
        return int(message.offset())


def await_partitions(*members: Consumer) -> None:
    def have_one_each() -> bool:
        assert all(member.poll(0.05) is None for member in members)
        return all(len(member.assignment()) == 1 for member in members)

    wait_until(have_one_each, "each member has one partition")


def write(server: Deployment, name: str) -> dict[str, Any]:
    with Kafka(server.addresses["kafka"]) as kafka:
        kafka.topic(2, name)
        kafka.configure_group(name, consumer_session_timeout_ms=SESSION_MS, consumer_heartbeat_interval_ms=100)
        commit(kafka.consumer(name), TopicPartition(name, 0, 0))
        await_partitions(join(kafka, name, "classic"), join(kafka, name, "consumer"))
        return {"assignments": assignments(kafka, name), "feed": feed_position(kafka, name)}


def after_upgrade(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    with Kafka(server.addresses["kafka"]) as kafka:
        assert (kafka.describe_group(name).type.name, assignments(kafka, name)) == ("CONSUMER", saved["assignments"])
        for protocol, partitions in saved["assignments"].items():
            await_partitions(member := join(kafka, name, protocol))
            assert [owned.partition for owned in member.assignment()] == partitions
        assert feed_position(kafka, name) > saved["feed"]


def after_restart(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    with Kafka(server.addresses["kafka"]) as kafka:
        configs = result(kafka.admin.describe_configs([ConfigResource(ResourceType.GROUP, name)]))
        assert configs["consumer.session.timeout.ms"].value == str(SESSION_MS)
        assert kafka.committed(name, name) == 0
