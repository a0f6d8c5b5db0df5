"""A Kafka share group with configs, and with accepted, rejected and released records."""

from typing import Any

from confluent_kafka import AcknowledgeType

from e2e.kafka.clients import Kafka, acquire

from ..deployment import Deployment
from .kafka import records


def settle(kafka: Kafka, name: str, *outcomes: Any) -> list[tuple[int, int]]:
    """Acquires a record for each outcome. Returns their offsets and delivery counts."""
    member = kafka.share_member(name, name, share_acknowledgement_mode="explicit")
    messages = acquire(member, len(outcomes))
    for message, outcome in zip(messages, outcomes, strict=True):
        member.acknowledge(message, outcome)
    assert not any(member.commit_sync().values())
    member.close()
    return [(message.offset(), message.delivery_count()) for message in messages]


def write(server: Deployment, name: str) -> None:
    with Kafka(server.addresses["kafka"]) as kafka:
        kafka.topic(1, name)
        kafka.configure_group(name, share_auto_offset_reset="earliest", share_heartbeat_interval_ms=100)
        kafka.write(name, records(0, 3), linger_ms=200)
        settle(kafka, name, AcknowledgeType.ACCEPT, AcknowledgeType.RELEASE, AcknowledgeType.REJECT)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with Kafka(server.addresses["kafka"]) as kafka:
        assert settle(kafka, name, AcknowledgeType.ACCEPT) == [(1, 2)]
        assert kafka.write(name, records(3, 4)) == [3]


def after_restart(server: Deployment, name: str, saved: None) -> None:
    with Kafka(server.addresses["kafka"]) as kafka:
        assert settle(kafka, name, AcknowledgeType.ACCEPT) == [(3, 1)]
    assert server.rest("GET", f"namespaces/public/default/groups/{name}")["groupType"] == "share"
