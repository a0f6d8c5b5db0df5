"""A rebuild brings back no message that was deleted, hidden or trimmed, although its object still exists."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec

from e2e.kafka.clients import Kafka, numbered, pulsar_read
from e2e.kafka.test_admin import alter
from harness.names import TOPICS
from harness.waiting import wait_until

from .history import History
from .test_restore import partition
from .tiered import Tiered, has_archive, starts

RECORDS = [it._replace(value=bytes(10_000)) for it in numbered(20)]


@pytest.fixture
def tiered(binary: str, tmp_path: Path) -> Iterator[Tiered]:
    tiered = Tiered(binary, tmp_path, ledger_entries=4)
    tiered.config.write_text(tiered.config.read_text().replace("removal_grace_s = 0", "removal_grace_s = 3600"))
    with tiered.server:
        yield tiered


def offloaded_topic(tiered: Tiered, kafka: Kafka) -> str:
    """The first 16 records are in the store."""
    topic = kafka.topic()
    kafka.write(topic, RECORDS[:16], batch_num_messages=1)
    tiered.offload(partition(topic))
    kafka.write(topic, RECORDS[16:19], batch_num_messages=1)
    return topic


def delete_before(kafka: Kafka, topic: str, offset: int) -> None:
    kafka.ask(lambda admin: admin.delete_records([TopicPartition(topic, 0, offset)]))


def has_entries(tiered: Tiered, topic: str, count: int) -> bool:
    return bool(tiered.server.rest("GET", f"{TOPICS}/{topic}/internalStats")["numberOfEntries"] == count)


def test_topics_start_where_they_did(tiered: Tiered) -> None:
    server = tiered.server

    def settle(topic: str, entries: int) -> None:
        wait_until(lambda: has_entries(tiered, f"{topic}-partition-0", entries), "the ledgers are trimmed")
        tiered.wait_for_copies(partition(topic))

    with Kafka(server.address) as kafka:
        deleted, expired, emptied = (offloaded_topic(tiered, kafka) for _ in range(3))
        delete_before(kafka, deleted, 9)
        settle(deleted, 11)
        delete_before(kafka, emptied, 18)
        settle(emptied, 3)
        alter(kafka, expired, "retention.bytes", "135000")
        assert (first_kept := kafka.offset(expired, OffsetSpec.earliest())) in (5, 6)
        settle(expired, 15)
    assert "0..16 (deleted below 9)" in tiered.lose_all_but_the_stores()
    for end in (17, 18):
        server.restart()
        with Kafka(server.address) as kafka:
            for topic, first in [(deleted, 9), (expired, first_kept), (emptied, 16)]:
                assert kafka.offset(topic, OffsetSpec.earliest()) == first
                kafka.write(topic, [RECORDS[end - 1]])
                assert kafka.read(topic) == RECORDS[first:end]
        assert pulsar_read(server.url, expired) == RECORDS[first_kept:end]


def test_the_start_is_copied_without_a_request_but_not_for_each_change(tiered: Tiered) -> None:
    with Kafka(tiered.server.address) as kafka:
        topic = offloaded_topic(tiered, kafka)
        assert not starts(tiered.root / "default")
        for offset in range(1, 15):
            delete_before(kafka, topic, offset)
            wait_until(lambda: starts(tiered.root / "default"), "the start is copied")
        assert len(starts(tiered.root / "default")) <= 2


def test_a_start_in_the_archive_is_restored_and_trimming_rarely_copies_it(tiered: Tiered) -> None:
    server, store = tiered.server, tiered.root / "default"
    tiered.config.write_text(tiered.config.read_text().replace("entries = 4", "entries = 1") + 'compound_below = "1MiB"\n')
    server.restart()
    topic = History(server.url, server.http)
    topic.rest("PUT", "/subscription/keep")
    topic.publish(200)
    tiered.offload(name := f"persistent://public/default/{topic.name}")
    wait_until(lambda: has_archive(store), "there is an archive")
    for left in range(190, 100, -10):
        topic.rest("PUT", "/unload")
        topic.rest("POST", "/subscription/keep/skip/10")
        wait_until(partial(has_entries, tiered, topic.name, left), "the ledgers are trimmed")
        wait_until(lambda: starts(store), "the start is copied")
        if left == 190:
            # An unload would interrupt the first copy before it is recorded, and the next load would repeat it.
            tiered.wait_for_copies(name)
    assert len(starts(store)) <= 3
    tiered.wait_for_copies(name)
    tiered.lose_all_but_the_stores()
    server.restart()
    assert topic.read() == list(range(90, 200))
    wait_until(partial(has_entries, tiered, topic.name, 110), "the ledgers are trimmed again")


@pytest.mark.long
def test_an_unloaded_topic_deletes_its_start_after_its_last_ledger(tiered: Tiered) -> None:
    with Kafka(tiered.server.address) as kafka:
        topic = offloaded_topic(tiered, kafka)
        delete_before(kafka, topic, 16)
    wait_until(lambda: has_entries(tiered, f"{topic}-partition-0", 3), "the ledgers are trimmed")
    tiered.wait_for_copies(partition(topic))
    tiered.server.stop()
    tiered.configure()
    before = starts(tiered.root / "default")
    tiered.server.start()
    wait_until(lambda: starts(tiered.root / "default") < before, "the last copy is deleted")


def test_the_objects_of_a_deleted_topic_are_kept_once_a_rebuild_has_adopted_them(tiered: Tiered) -> None:
    server = tiered.server
    with Kafka(server.address_of("kafka")) as kafka:
        topic = offloaded_topic(tiered, kafka)
    server.rest("DELETE", f"{TOPICS}/{topic}/partitions?force=true")
    assert "0 findings" in tiered.storage("rebuild")
    # It would report the objects as condemned.
    tiered.storage("fsck", "--verify")
    server.start()
    with Kafka(server.address_of("kafka")) as kafka:
        assert kafka.read(topic) == RECORDS[:16]
