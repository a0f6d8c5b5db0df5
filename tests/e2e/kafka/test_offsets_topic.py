"""`__consumer_offsets`, as a lag monitor reads it. With `--reference`, the first test runs against Apache Kafka."""

import struct
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, TopicPartition

from harness.server import Server

from .clients import TIMEOUT_S, Kafka, commit, numbered, poll, receive, refused, result, unique
from .wire import int32, string

TOPIC = "__consumer_offsets"


def monitor(kafka: Kafka) -> Any:
    consumer = kafka.consumer()
    partitions = consumer.list_topics(TOPIC, TIMEOUT_S).topics[TOPIC].partitions
    consumer.assign([TopicPartition(TOPIC, index, OFFSET_BEGINNING) for index in partitions])
    return consumer


def next_of(consumer: Any, key: bytes) -> Any:
    while (message := poll(consumer)).key() != key:
        pass
    return message


def offset_key(group: str, topic: str) -> bytes:
    return b"\0\x01" + string(group) + string(topic) + int32(0)


def test_commits_members_and_deletions_are_records(kafka: Kafka, is_reference: bool) -> None:
    topic, group = kafka.topic(), unique("group")
    kafka.write(topic, numbered(9))
    member = kafka.member(group, topic, client_id="billing")
    receive(member, 9)
    consumer = monitor(kafka)
    # Kafka first writes the group without members, at generation 0.
    while (members := next_of(consumer, b"\0\x02" + string(group)).value()).startswith(b"\0\x03" + string("") + int32(0)):
        pass
    assert members.startswith(b"\0\x03" + string("consumer") + int32(1) + string("range"))
    assert string("billing") + string("/127.0.0.1") in members and string(topic) + int32(1) + int32(0) in members
    for offset in (4, 7):
        commit(member, TopicPartition(topic, 0, offset, "note"))
        message = next_of(consumer, offset_key(group, topic))
        # Kafka writes version 4, with a shorter length and the topic's id in a tagged field. The client appends the zero.
        expected, note = (4, b"\x06note\0") if is_reference else (3, string("note\0"))
        version, committed, _, metadata, time_ms = struct.unpack_from(f">hqi{len(note)}sq", message.value())
        assert (version, committed, metadata) == (expected, offset, note)
        assert abs(time_ms - message.timestamp()[1]) < 1000
    member.close()
    kafka.ask(lambda admin: admin.delete_consumer_groups([group]))
    assert next_of(consumer, offset_key(group, topic)).value() is None
    with refused("TOPIC_EXCEPTION"):
        kafka.write(TOPIC, numbered(1))


def test_a_reader_continues_after_a_kill(server: Server, kafka: Kafka) -> None:
    topic, group = kafka.topic(), unique("group")
    committer, consumer = kafka.consumer(group), monitor(kafka)
    commit(committer, TopicPartition(topic, 0, 1))
    before = next_of(consumer, offset_key(group, topic))
    server.restart()
    after = next_of(consumer, offset_key(group, topic))
    assert after.value() == before.value() and after.offset() > before.offset()


def test_it_is_listed_on_request_and_cannot_be_deleted(server: Server, kafka: Kafka) -> None:
    assert TOPIC not in kafka.topics()
    server.rest("PUT", "namespaces/public/default/property/kafka.list-internal-topics/true")
    assert kafka.topics()[TOPIC] == 8
    with refused("INVALID_REQUEST"):
        result(kafka.admin.delete_topics([TOPIC]))
