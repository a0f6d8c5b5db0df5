"""The list of entries that a Kafka consumer has passed because they are encrypted."""

from clients import wire
from e2e.kafka.clients import Kafka

from .. import traffic
from ..deployment import Deployment

ENCRYPTION_KEYS = 13


def send_and_read(server: Deployment, name: str, start: int) -> list[int]:
    """Sends an encrypted and a plain message. Returns the offsets that a Kafka consumer gets from `start` on."""
    with traffic.raw(server.url) as raw:
        assert raw.producer(traffic.full_name(f"{name}-partition-0")).name == "PRODUCER_SUCCESS"
        assert (
            raw.publish(b"secret", 0, extra=[(ENCRYPTION_KEYS, wire.message((1, "key"), (2, b"value")))]).name == "SEND_RECEIPT"
        )
        assert raw.publish(b"plain", 1).name == "SEND_RECEIPT"
    with Kafka(server.addresses["kafka"]) as kafka:
        return list(kafka.log(name, start=start))


def finding(server: Deployment, name: str) -> str:
    findings = server.rest("GET", f"{traffic.TOPICS}/{name}-partition-0/explain")["findings"]
    return " ".join(item["text"] for item in findings if item["cause"] == "entries_set_aside")


def write(server: Deployment, name: str) -> None:
    with Kafka(server.addresses["kafka"]) as kafka:
        kafka.topic(1, name)
    assert send_and_read(server, name, 0) == [1]


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    assert "1 entry" in finding(server, name)
    assert send_and_read(server, name, 2) == [3]


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert "2 entries" in finding(server, name)
