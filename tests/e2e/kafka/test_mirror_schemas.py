"""The mirror of a registry that is large, throttles, or has what Geminga's own does not accept; and of Pulsar's schemas."""

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

import pulsar
import pytest
from confluent_kafka import TopicPartition
from pulsar.schema import AvroSchema, Integer, Record, String

from harness.names import NAMESPACE
from harness.rest import call, request
from harness.server import Server

from .clients import TIMEOUT_S, Kafka, commit, numbered, pulsar_client, unique, wait_until
from .distant_registry import DistantRegistry
from .mirror import Mirror

RULES = {"domainRules": [{"name": "encrypt"}]}


@pytest.fixture
def source(server: Server) -> Iterator[Kafka]:
    with Kafka(server.address) as kafka:
        yield kafka


@pytest.fixture
def registry() -> Iterator[DistantRegistry]:
    with DistantRegistry() as started:
        yield started


def start(mirror: Mirror, source: Kafka, registry: DistantRegistry, topics: str) -> None:
    mirror.run("start", "--source", source.address, "--topics", topics, "--registry", registry.url)


def copied(mirror: Mirror, path: str, method: str = "GET", body: object = None) -> Any:
    return call(mirror.server.http, method, f"/registry/{NAMESPACE}/{path}", body)


def has(mirror: Mirror, path: str) -> bool:
    return request(mirror.server.http, "GET", f"/registry/{NAMESPACE}/{path}")[0] == 200


def status(mirror: Mirror) -> Any:
    return mirror.server.rest("GET", f"namespaces/{NAMESPACE}/mirror")


def record(name: str) -> str:
    return json.dumps({"type": "record", "name": name, "fields": []}, separators=(",", ":"))


def test_what_the_source_stores_keeps_its_id_and_guid(source: Kafka, mirror: Mirror, registry: DistantRegistry) -> None:
    topic = source.topic()
    with_option = 'syntax = "proto3"; message User { string name = 1 [(validate.rules).string.min_len = 1]; }'
    without_import = 'syntax = "proto3"; import "missing.proto"; message Order { Missing a = 1; }'
    registry.add(":.staging:users-value", record("Staging"), 1)
    versions = [
        registry.add(f"{topic}-value", with_option, 1, schemaType="PROTOBUF"),
        registry.add(f"{topic}-key", without_import, schemaType="PROTOBUF"),
        registry.add("part", record("Part"), deleted=True),
        registry.add("whole", '["Part"]', deleted=True, references=[{"name": "Part", "subject": "part", "version": 1}]),
        registry.add("loose", '{"maximum":"10"}', schemaType="JSON"),
    ]
    start(mirror, source, registry, topic)
    wait_until(lambda: status(mirror)["schemas"] == {"subjects": 5, "pending": 0}, "all subjects are copied")
    assert 'Skipped context ".staging"' in mirror.run("status")
    for version in versions:
        by_id = copied(mirror, f"schemas/ids/{version['id']}")
        assert (by_id["schema"], by_id["guid"]) == (version["schema"], version["guid"])
        assert copied(mirror, f"schemas/guids/{version['guid']}") == by_id
    assert set(copied(mirror, "subjects")) == {f"{topic}-value", f"{topic}-key", "loose"}
    assert has(mirror, "schemas/ids/1?format=serialized")
    # Serializers register their schema at every start.
    for version in versions[:2]:
        body = {"schemaType": "PROTOBUF", "schema": version["schema"]}
        assert copied(mirror, f"subjects/{version['subject']}/versions", "POST", body)["id"] == version["id"]


def test_a_failed_subject_holds_up_only_its_topic(source: Kafka, mirror: Mirror, registry: DistantRegistry) -> None:
    plain, other, encrypted, unreadable = topics = [source.topic() for _ in range(4)]
    for topic in topics:
        registry.add(f"{topic}-value", '"int"', 1, ruleSet=RULES if topic == encrypted else None)
    registry.broken.add(f"{unreadable}-value")
    registry.rate = 5
    start(mirror, source, registry, "|".join(topics))
    wait_until(lambda: len(status(mirror)["failures"]) == 2 and has(mirror, f"subjects/{plain}-value/versions"), "the pass ends")
    assert registry.throttled
    registry.rate = 75
    shown = mirror.attempt("admin", "mirror", "status", NAMESPACE)
    assert shown.returncode and f'subject "{encrypted}-value": version 1: it has rules' in shown.stdout
    mirror.run("promote", plain)
    refusal = mirror.refusal("promote")
    assert f"topic {encrypted}: subject" in refusal and f"topic {unreadable}: subject" in refusal
    assert {name for name, it in mirror.topics().items() if it["state"] == "promoted"} == {plain, other}
    registry.broken.clear()
    mirror.run("promote", unreadable)


def test_a_promotion_finds_the_newest_schemas(source: Kafka, mirror: Mirror, registry: DistantRegistry) -> None:
    by_record, recreated = (source.topic() for _ in range(2))
    registry.add("com.example.Order", record("Order"))
    registry.add(f"{recreated}-value", record("Old"))
    start(mirror, source, registry, f"{by_record}|{recreated}")
    wait_until(lambda: status(mirror)["schemas"] == {"subjects": 2, "pending": 0}, "the first pass has ended")
    newest = registry.add("com.example.Order", record("Newest"))
    registry.subjects[f"{recreated}-value"].clear()
    registry.add(f"{recreated}-value", record("New"))
    mirror.run("promote", by_record)
    assert copied(mirror, "subjects/com.example.Order/versions/2")["id"] == newest["id"]
    assert "already has a version 1" in mirror.refusal("promote", recreated)


@pytest.mark.parametrize("hides_ids", [False, True])
def test_a_promotion_finds_a_version_that_the_next_ids_do_not_show(
    source: Kafka, mirror: Mirror, registry: DistantRegistry, hides_ids: bool
) -> None:
    topic = source.topic()
    registry.add("com.example.Order", record("Order"))
    start(mirror, source, registry, topic)
    wait_until(lambda: status(mirror)["schemas"] == {"subjects": 1, "pending": 0}, "the first pass has ended")
    registry.hides_ids = hides_ids
    registry.add("com.example.Order", record("Newest"), 8)
    mirror.run("promote", topic)
    assert has(mirror, "schemas/ids/8")


def test_a_promotion_finds_such_versions_among_many_subjects(source: Kafka, mirror: Mirror, registry: DistantRegistry) -> None:
    topic = source.topic()
    registry.schemas_per_page = 40
    for number in range(101):
        registry.add(f"com.example.R{number}", record(f"R{number}"))
    start(mirror, source, registry, topic)
    wait_until(lambda: status(mirror)["schemas"] == {"subjects": 101, "pending": 0}, "the first pass has ended")
    registry.add("com.example.R98", record("R0"), 1, guid=registry.by_id[1][0]["guid"])
    registry.add("com.example.R99", record("Newest"), 500)
    mirror.run("promote", topic)
    assert [copied(mirror, f"subjects/com.example.R{number}/versions/2")["id"] for number in (98, 99)] == [1, 500]


def test_a_promotion_reports_a_failed_subject_that_its_topic_may_use(
    source: Kafka, mirror: Mirror, registry: DistantRegistry
) -> None:
    topic = source.topic()
    registry.add("com.example.Order", record("Order"), ruleSet=RULES)
    start(mirror, source, registry, topic)
    assert 'promoted topics: 1; left behind: 1; subject "com.example.Order"' in mirror.refusal("promote", topic)


def test_a_large_registry_holds_up_nothing_else(source: Kafka, mirror: Mirror, here: Kafka, registry: DistantRegistry) -> None:
    prefix = unique("zone")
    group = unique("group")
    registry.delay_s = 0.04
    for number in range(5000):
        registry.add(f"other-{number}-value", record(f"R{number}"))
    start(mirror, source, registry, f"{prefix}.*")
    topic = source.topic(name=f"{prefix}-new")
    version = registry.add(f"{topic}-value", record("New"))
    source.write(topic, numbered(9))
    consumer = source.consumer(group)
    wait_until(lambda: topic in here.topics(), "the new topic is copied")
    for offset in (3, 7):
        commit(consumer, TopicPartition(topic, 0, offset))
        wait_until(partial(lambda offset: here.committed(group, topic) == offset, offset), "the offset is copied")
    mirror.run("promote", topic)
    assert copied(mirror, f"schemas/ids/{version['id']}")["schema"] == version["schema"]
    progress = status(mirror)
    assert (progress["schemas"]["subjects"], progress["failures"]) == (5001, []) and progress["schemas"]["pending"]


def test_pulsar_messages_keep_their_schemas(server: Server, source: Kafka, mirror: Mirror) -> None:
    old = type("Order", (Record,), {"item": String()})
    new = type("Order", (Record,), {"count": Integer(default=None, required_default=True), "item": String()})
    topic = source.topic()
    # A deletion uses up a version, so the numbers differ between the clusters.
    server.rest("POST", f"schemas/{NAMESPACE}/{topic}/schema", {"type": "STRING", "schema": "", "properties": {}})
    server.rest("DELETE", f"schemas/{NAMESPACE}/{topic}/schema")
    with pulsar_client(server.url) as client:
        client.create_producer(topic, schema=AvroSchema(old)).send(old(item="old"))
        client.create_producer(topic, schema=AvroSchema(new)).send(new(count=2, item="new"))
    mirror.run("start", "--source", source.address, "--topics", topic)
    mirror.run("promote", topic)

    def schemas(cluster: Server) -> list[str]:
        return [it["data"] for it in cluster.rest("GET", f"schemas/{NAMESPACE}/{topic}/schemas")["getSchemaResponses"]]

    assert schemas(mirror.server) == schemas(server)[-2:]
    with pulsar_client(mirror.server.url) as client:
        consumer = client.subscribe(topic, "app", schema=AvroSchema(new), initial_position=pulsar.InitialPosition.Earliest)
        messages = [consumer.receive(TIMEOUT_S * 1000) for _ in range(2)]
        assert [it._message.int_schema_version() for it in messages] == [0, 1]
        assert [(it.value().count, it.value().item) for it in messages] == [(None, "old"), (2, "new")]
