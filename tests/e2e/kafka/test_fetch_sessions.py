"""A fetch session leaves unchanged partitions out of requests and responses."""

import io
import struct
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from confluent_kafka import TopicPartition

from harness.names import TOPICS
from harness.security import token
from harness.server import Server

from . import wire
from .clients import Kafka, numbered, result, wait_until
from .test_security import login

OFFSET_OUT_OF_RANGE, FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH = 1, 70, 71


class Session(wire.Connection):
    def __init__(self, address: str, topic: str) -> None:
        super().__init__(address)
        self.topic = topic
        self.id = self.epoch = self.error = 0

    def array(self, partitions: list[bytes]) -> bytes:
        return wire.int32(1) + wire.string(self.topic) + wire.int32(len(partitions)) + b"".join(partitions)

    def fetch(
        self, offsets: dict[int, int] | None = None, forget: Iterable[int] = (), wait_ms: int = 0, max_bytes: int = 1 << 20
    ) -> dict[int, Any]:
        """Returns each partition's error code, or else its first and end offset and whether it has records."""
        body = struct.pack(">iiiibii", -1, wait_ms, 1, max_bytes, 1, self.id, self.epoch)
        body += self.array([struct.pack(">iqqi", index, offset, -1, 1 << 20) for index, offset in (offsets or {}).items()])
        body += self.array(list(map(wire.int32, forget)))
        response = io.BytesIO(self.call(wire.frame(wire.FETCH, 7, body)))

        def take(layout: str) -> tuple[Any, ...]:
            return struct.unpack(layout, response.read(struct.calcsize(layout)))

        self.error, session, topics = take(">4xhii")
        if not self.error:
            self.id = session
            self.epoch += 1
        found = {}
        for _ in range(topics):
            for _ in range(*take(f">{2 + len(self.topic)}xi")):
                index, error, end, first, size = take(">ihq8xq4xi")
                found[index] = error or (first, end, bool(response.read(max(size, 0))))
        return found


@pytest.fixture
def session(kafka: Kafka) -> Iterator[Session]:
    """At the end of three partitions with one record each."""
    with Session(kafka.address, kafka.topic(3)) as session:
        for index in range(3):
            kafka.write(session.topic, numbered(1), index)
        assert session.fetch(dict.fromkeys(range(3), 1)) == dict.fromkeys(range(3), (0, 1, False))
        assert session.id
        yield session


def test_only_changes_are_reported(kafka: Kafka, session: Session) -> None:
    assert session.fetch() == {}
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(session.fetch, wait_ms=30_000)
        kafka.write(session.topic, numbered(1), 1)
        assert waiting.result() == {1: (0, 2, True)}
    assert session.fetch() == {1: (0, 2, True)}, "only the client moves the offset"
    assert session.fetch({1: 2}) == {}
    assert session.fetch({0: 9}) == session.fetch() == {0: OFFSET_OUT_OF_RANGE}
    assert session.fetch({0: 1}) == {0: (0, 1, False)}
    result(kafka.admin.delete_records([TopicPartition(session.topic, 2, 1)]))
    wait_until(lambda: session.fetch() == {2: (1, 1, False)}, "the new start is reported")


def test_a_forgotten_partition_can_return(kafka: Kafka, session: Session) -> None:
    assert session.fetch(forget=[0]) == {}
    kafka.write(session.topic, numbered(1), 0)
    assert session.fetch() == {}
    assert session.fetch({0: 2}) == {0: (0, 2, False)}
    kafka.write(session.topic, numbered(1), 0)
    assert session.fetch(wait_ms=30_000) == {0: (0, 3, True)}
    assert (session.fetch(forget=range(3)), session.id) == ({}, 0)


def test_partitions_take_turns_in_full_responses(session: Session) -> None:
    turns = [session.fetch(dict.fromkeys(range(3), 0), max_bytes=1) for _ in range(6)]
    assert sorted(index for turn in turns for index in turn) == [0, 0, 1, 1, 2, 2]


def test_a_wrong_epoch_and_a_closed_session_are_refused(session: Session) -> None:
    session.epoch = 5
    assert (session.fetch(), session.error) == ({}, INVALID_FETCH_SESSION_EPOCH)
    session.epoch = 1
    assert (session.fetch(), session.error) == ({}, 0)
    closed = session.id
    session.epoch = -1
    assert (session.fetch({0: 0}), session.id) == ({0: (0, 1, True)}, 0)
    session.id = closed
    session.epoch = 2
    assert (session.fetch(), session.error) == ({}, FETCH_SESSION_ID_NOT_FOUND)


def test_an_idle_partition_is_followed_through_an_unload(server: Server, kafka: Kafka, session: Session) -> None:
    server.rest("PUT", f"{TOPICS}/{session.topic}-partition-1/unload")
    kafka.write(session.topic, numbered(1), 1)
    assert session.fetch(wait_ms=30_000) == {1: (0, 2, True)}


@pytest.mark.usefixtures("server")
def test_many_unknown_partitions_end_a_session(session: Session) -> None:
    assert (len(session.fetch(dict.fromkeys(range(3, 3003), 0))), session.id) == (3000, 0)


def test_an_idle_partition_gives_no_records_after_a_revocation(secure: Server) -> None:
    with login(secure, "admin") as admin, Session(secure.address, admin.topic()) as session:
        admin.write(session.topic, numbered(1))
        secure.rest("POST", f"{TOPICS}/{session.topic}/permissions/guest", ["consume"])
        session.login("public/default", token("guest"))
        assert session.fetch({0: 1}) == {0: (0, 1, False)}
        secure.rest("DELETE", f"{TOPICS}/{session.topic}/permissions/guest")
        admin.write(session.topic, numbered(1))
        assert session.fetch(wait_ms=30_000) == {0: wire.TOPIC_AUTHORIZATION_FAILED}
