"""`geminga admin mirror`. The source is another Geminga, and with `--full` also Apache Kafka."""

import json
import re
import shlex
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import IsolationLevel, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, OffsetSpec, ResourceType
from confluent_kafka.cimpl import NewPartitions
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient

from benchmarks import apache_kafka
from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE
from harness.presets import standalone
from harness.rest import call
from harness.security import token
from harness.server import Server
from harness.tools import GUIDES

from .clients import (
    TIMEOUT_S,
    Kafka,
    Record,
    acquire,
    commit,
    numbered,
    poll,
    pulsar_read,
    refused,
    result,
    send,
    unique,
    wait_until,
)
from .managed import PASSWORD, Managed
from .mirror import Mirror


@pytest.fixture(scope="module", params=["geminga", pytest.param("apache", marks=pytest.mark.full)])
def source(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kafka]:
    if request.param == "geminga":
        with Kafka(request.getfixturevalue("server").address) as kafka:
            yield kafka
    else:
        with apache_kafka.standalone(tmp_path_factory.mktemp("apache")) as service, Kafka(service.address) as kafka:
            yield kafka


def transact(producer: Any, topic: str, records: list[Record], commits: bool) -> None:
    producer.begin_transaction()
    send(producer, topic, records)
    (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT_S)


def test_offsets_survive_load_kills_and_the_move_of_a_group(source: Kafka, mirror: Mirror, here: Kafka) -> None:
    plain, transactional, group = source.topic(2, retention_ms=-1), source.topic(), unique("group")
    compacted = source.topic(cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0, max_compaction_lag_ms=100)
    topics, stop = (plain, transactional, compacted), threading.Event()
    producer, in_transactions = source.producer(enable_idempotence=True, compression_type="lz4"), source.transactional()
    keyed = [record._replace(key=b"hot") if n % 3 else record for n, record in enumerate(numbered(30))]
    send(producer, compacted, keyed)

    def has_compacted() -> bool:
        # Kafka closes a segment by the times of its records.
        send(producer, compacted, [keyed[1]._replace(timestamp=int(time.time() * 1000))])
        return 1 not in source.log(compacted)

    wait_until(has_compacted, "the source has compacted")
    send(producer, plain, numbered(50))
    result(source.admin.delete_records([TopicPartition(plain, 0, 17)]))

    def is_copied(offset: int) -> bool:
        return transactional in here.topics() and offset in here.log(transactional)

    def load() -> None:
        number = 100
        while not stop.wait(0.02):
            send(producer, plain, numbered(20, number), number // 20 % 2)
            send(producer, compacted, numbered(2, number))
            transact(in_transactions, transactional, numbered(3, number), commits=number % 60 != 0)
            number += 20
        transact(in_transactions, transactional, numbered(3), commits=False)

    mirror.run("start", "--source", source.address, "--topics", "|".join(topics))
    member, seen = source.member(group, transactional), []
    with ThreadPoolExecutor() as pool:
        loading = pool.submit(load)
        try:
            for _ in range(3):
                seen += [poll(member).offset() for _ in range(10)]
                wait_until(partial(is_copied, seen[-1]), "a record is copied")
                mirror.server.restart()
            with refused("POLICY_VIOLATION"):
                here.write(plain, numbered(1))
        finally:
            stop.set()
        loading.result()
    commit(member, TopicPartition(transactional, 0, seen[-1] + 1))
    member.close()
    assert mirror.run("promote") == "Promoted 3 topics.\n"
    for topic, index in [(plain, 0), (plain, 1), (transactional, 0)]:
        assert here.log(topic, index) == source.log(topic, index)
    assert pulsar_read(mirror.server.url, plain, 1) == source.read(plain, 1)
    copied, original = here.log(compacted), source.log(compacted)
    assert {record.key: (offset, record) for offset, record in copied.items()} == {
        record.key: (offset, record) for offset, record in original.items()
    }
    moved, offsets = here.member(group, transactional), list(source.log(transactional))
    assert seen + [poll(moved).offset() for _ in offsets[len(seen) :]] == offsets
    mirror.server.restart()
    assert here.write(transactional, numbered(1)) == [source.offset(transactional, OffsetSpec.latest())]
    configs = result(here.admin.describe_configs([ConfigResource(ResourceType.TOPIC, plain)]))
    assert (configs["retention.ms"].value, here.offset(plain, OffsetSpec.earliest())) == ("-1", 17)


def test_changes_at_the_source(source: Kafka, mirror: Mirror, here: Kafka) -> None:
    grown, replaced, taken, held = source.topic(), source.topic(), source.topic(name=here.topic()), source.topic()
    source.write(replaced, numbered(2))
    producer = source.transactional()
    producer.begin_transaction()
    send(producer, held, numbered(2))
    start = ("start", "--source", source.address, "--topics", f"{grown}|{replaced}|{taken}|{held}")
    mirror.run(*start)
    mirror.catch_up(grown, replaced)
    assert mirror.topics()[held]["lag"] == 2
    result(source.admin.create_partitions([NewPartitions(grown, 2)]))
    result(source.admin.delete_topics([replaced]))
    wait_until(lambda: replaced not in source.topics(), "the topic is deleted")
    source.write(source.topic(name=replaced), numbered(5, 100))
    source.write(grown, numbered(3), 1)
    producer.commit_transaction(TIMEOUT_S)
    assert mirror.run("promote", grown, held) == "Promoted 2 topics.\n"
    assert (here.read(grown, 1), here.read(held)) == (numbered(3), numbered(2))
    assert "another topic of this name" in mirror.refusal("promote", replaced)
    states = {name: topic["state"] for name, topic in mirror.topics().items()}
    assert states == {grown: "promoted", held: "promoted", replaced: "failed", taken: "failed"}
    mirror.run("stop")
    assert "no mirror" in mirror.refusal("status")
    mirror.run("promote", "--force")
    assert here.write(replaced, numbered(1, 2)) == [2] and here.read(replaced) == numbered(3)


def test_tls_scram_and_schemas(secure: Server, managed: Managed, mirror: Mirror, here: Kafka, tmp_path: Path) -> None:
    topic, user = managed.admin.topic(), managed.user("SCRAM-SHA-512")
    secure.rest("POST", f"namespaces/{NAMESPACE}/permissions/{user}", ["consume"])
    managed.admin.write(topic, numbered(3))
    url = f"{secure.http}/registry/{NAMESPACE}"
    registry = SchemaRegistryClient({"url": url, "basic.auth.user.info": f"token:{token('admin')}"})
    part = json.dumps({"type": "record", "name": "Part", "fields": []})
    whole = json.dumps({"type": "record", "name": "Whole", "fields": [{"name": "part", "type": "Part"}]})
    schemas = {
        "gone": Schema('"long"'),
        "part": Schema(part),
        "a/whole": Schema(whole, "AVRO", [SchemaReference("Part", "part", 1)]),
    }
    ids = {subject: registry.register_schema(subject, schema) for subject, schema in schemas.items()}
    registry.set_compatibility("part", "FULL")
    registry.delete_subject("gone")
    (password := tmp_path / "password").write_text("wrong")
    flags = ["--source", secure.tls_address, "--source-ca-file", str(secure.root / "ca.pem"), "--topics", topic]
    flags += ["--source-mechanism", "SCRAM-SHA-512", "--source-user", user, "--source-password-file", str(password)]
    assert "SaslAuthenticationFailed" in mirror.refusal("start", *flags)
    password.write_text(PASSWORD)
    mirror.run("start", *flags, "--registry", url, "--registry-user", user, "--registry-password-file", str(password))
    mirror.run("promote")
    assert (
        here.read(topic) == numbered(3)
        and PASSWORD not in mirror.run("status", "--output", "json") + mirror.server.log.read_text()
    )
    copy = SchemaRegistryClient({"url": f"{mirror.server.http}/registry/{NAMESPACE}"})
    assert sorted(copy.get_subjects()) == ["a/whole", "part"] and copy.get_compatibility("part") == "FULL"
    assert [copy.get_schema(number) for number in ids.values()] == [registry.get_schema(number) for number in ids.values()]


def test_a_promotion_may_follow_the_start_at_once(source: Kafka, mirror: Mirror) -> None:
    topics, path = [source.topic() for _ in range(10)], f"namespaces/{NAMESPACE}/mirror"
    mirror.run("start", "--source", source.address, "--topics", "|".join(topics))
    assert sorted(mirror.server.rest("POST", f"{path}/promote", {"topics": []})) == sorted(topics)


def test_changes_after_a_promotion_stay(source: Kafka, mirror: Mirror, here: Kafka) -> None:
    (kept, deleted), (reset, late) = (source.topic() for _ in range(2)), (unique("group") for _ in range(2))
    source.write(kept, numbered(9))
    commit(source.consumer(reset), TopicPartition(kept, 0, 5))
    start = ("start", "--source", source.address, "--topics", f"{kept}|{deleted}")
    mirror.run(*start)
    mirror.run("promote")
    commit(here.consumer(reset), TopicPartition(kept, 0, 1))
    result(here.admin.delete_topics([deleted]))
    mirror.run(*start)
    consumer = source.consumer(late)
    for offset in range(1, 9):
        commit(consumer, TopicPartition(kept, 0, offset))
        time.sleep(0.5)
    wait_until(lambda: here.committed(late, kept) == 8, "a change at the source is copied")
    assert (here.committed(reset, kept), list(mirror.topics())) == (1, [kept])


def test_a_promotion_keeps_the_first_offset_and_the_lag_of_the_source(source: Kafka, mirror: Mirror, here: Kafka) -> None:
    aborted = source.topic()
    emptied = source.topic()
    group = unique("group")
    producer = source.transactional()
    transact(producer, aborted, numbered(2), commits=True)
    transact(producer, aborted, numbered(3), commits=False)

    def stable_end() -> int:
        stable = source.offset(aborted, OffsetSpec.latest(), isolation_level=IsolationLevel.READ_COMMITTED)
        return stable if stable >= 5 and stable == source.offset(aborted, OffsetSpec.latest()) else 0

    end = wait_until(stable_end, "the abort is stored")
    source.write(emptied, numbered(9))
    result(source.admin.delete_records([TopicPartition(emptied, 0, 9)]))
    commit(source.consumer(group), TopicPartition(aborted, 0, end), TopicPartition(emptied, 0, 9))
    mirror.run("start", "--source", source.address, "--topics", f"{aborted}|{emptied}")
    mirror.run("promote")
    assert [here.committed(group, topic) for topic in (aborted, emptied)] == [end, 9]
    for _ in range(2):
        assert [here.offset(topic, OffsetSpec.latest()) for topic in (aborted, emptied)] == [end, 9]
        assert here.offset(emptied, OffsetSpec.earliest()) == 9
        mirror.server.restart()
    assert (here.write(emptied, numbered(1)), here.offset(emptied, OffsetSpec.earliest())) == ([9], 9)


def test_a_source_that_was_truncated_and_has_grown_back_fails_the_topic(binary: str, mirror: Mirror, here: Kafka) -> None:
    (root := mirror.server.root / "source").mkdir()
    with standalone(binary, root, "kafka") as server, Kafka(server.address) as source:
        regrown, kept = (source.topic() for _ in range(2))
        for topic in (regrown, kept):
            source.write(topic, numbered(3))
        server.stop()
        shutil.copytree(server.data_dir, root / "earlier")
        server.start()
        source.write(regrown, numbered(3, 3))
        mirror.run("start", "--source", server.address, "--topics", f"{regrown}|{kept}")
        mirror.catch_up(regrown, kept)
        mirror.server.stop()
        server.stop()
        shutil.rmtree(server.data_dir)
        (root / "earlier").rename(server.data_dir)
        server.start()
        source.write(regrown, numbered(5, 100))
        source.write(kept, numbered(2, 3))
        mirror.server.start()
        wait_until(lambda: mirror.topics()[regrown]["state"] == "failed", "the topic has failed")
        assert "GM-2032" in mirror.refusal("status")
        assert f"promoted topics: 1; left behind: 1; topic {regrown}: the source has lost offset 5" in mirror.refusal("promote")
        assert (here.read(regrown), here.write(kept, numbered(1))) == (numbered(6), [5])


def test_a_source_that_has_begun_to_compact_has_lost_nothing(binary: str, mirror: Mirror) -> None:
    (root := mirror.server.root / "compacting").mkdir()
    with standalone(binary, root, "kafka") as server, Kafka(server.address) as source:
        topic = source.topic(segment_ms=100, min_cleanable_dirty_ratio=0, max_compaction_lag_ms=100)
        source.write(topic, numbered(3))
        mirror.run("start", "--source", server.address, "--topics", topic)
        mirror.catch_up(topic)
        mirror.server.stop()
        policy = ConfigEntry("cleanup.policy", "compact", incremental_operation=AlterConfigOpType.SET)
        result(source.admin.incremental_alter_configs([ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[policy])]))
        producer = source.producer()

        def is_replaced() -> bool:
            send(producer, topic, numbered(1, 2))
            return 2 not in source.log(topic)

        wait_until(is_replaced, "the last copied record is compacted away")
        mirror.server.start()
        assert mirror.run("promote", topic) == "Promoted 1 topic.\n"


def test_the_status_and_a_promotion_work_through_every_broker(source: Kafka, cluster: Cluster) -> None:
    topics = [source.topic() for _ in BROKERS]
    share_group = source.configure_group(unique("share"), share_auto_offset_reset="earliest")
    source.write(topics[0], numbered(1))
    member = source.share_member(share_group, topics[0])
    acquire(member, 1)
    assert not any(member.commit_sync().values())
    path = f"/admin/v2/namespaces/{NAMESPACE}/mirror"
    settings = {"bootstrapServers": [source.address], "topics": "|".join(topics), "groups": share_group}
    cluster.rest(BROKERS[0], "PUT", path, settings)
    for broker, topic in zip(BROKERS, topics, strict=True):
        url = cluster.http_url(broker)
        assert call(url, "POST", f"{path}/promote", {"topics": [topic]}) == [topic]
        assert {it["name"]: it["state"] for it in call(url, "GET", path)["topics"]}[topic] == "promoted"
    subscriptions = cluster.rest(BROKERS[0], "GET", f"/admin/v2/persistent/{NAMESPACE}/{topics[0]}/subscriptions")
    assert subscriptions == [share_group]


def test_a_share_group_continues_at_its_start_offset(source: Kafka, mirror: Mirror, here: Kafka) -> None:
    topic, group = source.topic(), source.configure_group(unique("share"), share_auto_offset_reset="earliest")
    source.write(topic, numbered(4))
    with Kafka(source.address) as leaving:
        member = leaving.share_member(group, topic)
        acquire(member, 4)
        assert not any(member.commit_sync().values())
        source.write(topic, numbered(1, 4))
        acquire(member, 1)
        assert not any(member.commit_sync().values())
    source.write(topic, numbered(5, 5))
    mirror.run("start", "--source", source.address, "--topics", topic, "--groups", group)
    mirror.run("promote", topic)
    offsets = [message.offset() for message in acquire(here.share_member(group, topic), 5)]
    # Kafka stores a start offset only with the next acknowledgement.
    assert offsets[:5] in (list(range(4, 9)), list(range(5, 10)))


def test_bad_settings_are_refused(mirror: Mirror) -> None:
    own = ("--source", mirror.server.address)
    assert "is not HOST:PORT" in mirror.refusal("start", "--source", "nowhere")
    assert "invalid regular expression" in mirror.refusal("start", *own, "--topics", "a)(b")
    assert "must start with http" in mirror.refusal("start", *own, "--registry", "file:///etc")
    assert "not a mirror topic" in mirror.refusal("promote", "--force", "missing")
    assert "no mirror" in mirror.refusal("stop")


def test_the_guide(source: Kafka, mirror: Mirror, here: Kafka) -> None:
    topic, group = source.topic(name="orders"), "billing"
    source.write(topic, numbered(10))
    commit(source.consumer(group), TopicPartition(topic, 0, 6))
    guide = (GUIDES / "move-from-kafka.md").read_text().replace("kafka-1:9092", source.address)
    commands = re.findall(r"^geminga (admin .*?)(?: +#.*)?$", guide, re.MULTILINE)
    assert len(commands) == 4
    for command in commands:
        done = mirror.attempt(*shlex.split(command))
        assert done.returncode == 0, f"{command}: {done.stderr}"
    assert here.write(topic, numbered(1, 10)) == [10]
    member = here.member(group, topic)
    assert [poll(member).offset() for _ in range(5)] == [6, 7, 8, 9, 10]
