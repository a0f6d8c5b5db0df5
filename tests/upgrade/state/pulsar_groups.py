"""A member of a group of Pulsar's v5 API, which keeps its share while it reconnects."""

from clients import wire

from .. import traffic
from ..deployment import Deployment

SCALABLE_TOPIC_SUBSCRIBE = 73
STREAM = 0


def join(server: Deployment, name: str, member: str) -> list[int]:
    """Returns the member's partitions. It disconnects without leaving the group."""
    with traffic.raw(server.url) as raw:
        fields = (1, raw.request()), (2, traffic.full_name(name)), (3, "app"), (4, member), (5, 1), (6, STREAM)
        answer = raw.ask(wire.command(SCALABLE_TOPIC_SUBSCRIBE, *fields))
        assert answer.get(4), answer.fields
        return [wire.parse(segment)[1][0] for segment in wire.parse(answer.get(4))[2]]


def write(server: Deployment, name: str) -> None:
    server.rest("PUT", f"{traffic.TOPICS}/{name}/partitions", 2)
    before_kill(server, name, None)


def before_kill(server: Deployment, name: str, saved: None) -> None:
    assert join(server, name, "first") == [0, 1]


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    assert join(server, name, "second") == [1]


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert 0 in join(server, name, "first")
