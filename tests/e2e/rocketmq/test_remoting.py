"""Remoting's requests one by one, and messages that cross to gRPC. These cases also pass on Apache RocketMQ."""

import json
import time
import zlib
from random import Random

import pytest

from benchmarks import remoting as wire
from benchmarks.remoting import Remoting
from benchmarks.rocketmq_admin import Admin
from harness.names import payloads, unique
from harness.waiting import wait_until

from .clients import Client, Consumer, bodies
from .servers import Target


def test_a_pull_outside_the_queue_names_the_nearest_offset(remoting: Remoting, other_remoting: Remoting, topic: str) -> None:
    assert [remoting.publish(topic, body, TAGS="a")["queueOffset"] for body in payloads(3)] == ["0", "1", "2"]
    assert [it.body for it in other_remoting.read_queue("group", topic, 2, offset=1)] == payloads(3)[1:]
    answers = [
        other_remoting.pull("group", topic, offset, wait_ms=0, tags=tags) for offset, tags in ((3, "*"), (9, "*"), (0, "b"))
    ]
    assert [(it.code, it.fields["nextBeginOffset"], it.fields["maxOffset"]) for it in answers] == [
        (code, "3", "3") for code in (wire.NO_NEW_MESSAGE, wire.OFFSET_MOVED, wire.NO_MATCH)
    ]


def test_members_and_locks_are_shared_by_all_brokers(remoting: Remoting, other_remoting: Remoting, topic: str) -> None:
    group = unique("group")
    remoting.join(group, topic)
    assert remoting.notice(wire.MEMBERS_CHANGED).fields["consumerGroup"] == group
    other_remoting.join(group, topic)
    remoting.notice(wire.MEMBERS_CHANGED)
    assert remoting.members(group) == {remoting.client_id, other_remoting.client_id}
    assert (remoting.lock(group, topic, 0), other_remoting.lock(group, topic, 0, 1)) == ({0}, {1})
    remoting.lock(group, topic, 0, 1, code=wire.UNLOCK)
    assert (other_remoting.lock(group, topic, 0), remoting.lock(group, topic, 0, 1)) == ({0}, set())
    other_remoting.close()
    wait_until(lambda: remoting.members(group) == {remoting.client_id}, "the second member has left")
    assert remoting.lock(group, topic, 0) == set()


def test_one_way_messages_outlast_their_connection(target: Target, other_remoting: Remoting, topic: str) -> None:
    with Remoting(target.remoting_addresses[0]) as sender:
        sender.sendall(b"".join(sender.frame(wire.SEND, it, wire.ONE_WAY, **sender.send_fields(topic)) for it in payloads(200)))
    assert sorted(it.body for it in other_remoting.read_queue("group", topic, 200)) == sorted(payloads(200))


def test_messages_cross_between_remoting_and_grpc(remoting: Remoting, client: Client, topic: str, consumer: Consumer) -> None:
    consumer.poll()
    sent = remoting.publish(topic, b"classic", TAGS="t", KEYS="k l", PGROUP="hidden", shop="7")
    (message,) = consumer.consume(1)
    system = message.system_properties
    assert (message.body, dict(message.user_properties), system.tag, system.keys) == (b"classic", {"shop": "7"}, "t", ["k", "l"])
    assert (system.message_id, system.born_host) == (sent["transactionId"], "127.0.0.1")
    receipt = client.send(topic, b"new", {"shop": "8"}, tag="u", keys=["m", "n"], born_host="host")
    (record,) = remoting.read_queue("group", topic, 1, offset=1)
    expected = {"UNIQ_KEY": receipt.message_id, "TAGS": "u", "KEYS": "m n", "shop": "8", "__BORNHOST": "host"}
    assert (record.body, record.offset) == (b"new", receipt.offset) and record.properties.items() >= expected.items()


@pytest.mark.parametrize("kind", ["DELAY"])
def test_timed_messages_of_grpc_reach_remoting_when_they_are_due(
    remoting: Remoting, client: Client, topic: str, consumer: Consumer
) -> None:
    consumer.poll()
    assert remoting.pull("group", topic, 0, wait_ms=0).code == wire.NO_NEW_MESSAGE
    client.send_delayed(topic, b"in an hour", 3600)
    client.recall(topic, client.send_delayed(topic, b"recalled", 4))
    due = time.time() + 5
    client.send_delayed(topic, b"due", 5)
    assert [it.body for it in remoting.read_queue("group", topic, 1)] == [b"due"] and time.time() > due - 1
    assert bodies(consumer.consume(1) + consumer.poll()) == [b"due"]


def test_an_unknown_request_has_its_code(remoting: Remoting) -> None:
    response = remoting.attempt(9999)
    assert (response.code, response.remark) == (wire.NOT_SUPPORTED, " request type 9999 not supported")


def test_a_large_compressed_message(remoting: Remoting, other_remoting: Remoting, topic: str, is_reference: bool) -> None:
    body = Random(1).randbytes(150_000)
    remoting.publish(topic, zlib.compress(body), system_flags=1)
    (record,) = other_remoting.read_queue("group", topic, 1)
    # Geminga stores it uncompressed, and says so in the record's flags.
    assert (zlib.decompress(record.body) if is_reference else record.body) == body


@pytest.mark.parametrize("unsubscribes", [False, True])
def test_a_retry_is_the_message_at_its_offset_whatever_topic_the_listener_has_set(
    admin: Admin, remoting: Remoting, topic: str, unsubscribes: bool
) -> None:
    group = unique("group")
    audit = admin.topic(unique("audit"))
    remoting.publish(audit, b"unrelated")
    remoting.publish(topic, b"order")
    remoting.join(group, topic)
    (record,) = remoting.read_queue(group, topic, 1)
    if unsubscribes:
        remoting.join(group, audit)
    named = topic if unsubscribes else audit
    returned = {"originTopic": named, "originMsgId": record.properties["UNIQ_KEY"], "offset": record.log_offset}
    remoting.call(wire.SEND_BACK, group=group, delayLevel=1, maxReconsumeTimes=16, **returned)
    (retry,) = remoting.read_queue(group, f"%RETRY%{group}", 1)
    assert (retry.body, retry.properties["RETRY_TOPIC"]) == (b"order", topic)


@pytest.mark.parametrize("queues", [2])
def test_messages_are_found_by_key(remoting: Remoting, other_remoting: Remoting, topic: str) -> None:
    for body, queue, keys in ((b"first", 0, "a b"), (b"other", 0, "ab"), (b"second", 1, "b")):
        remoting.publish(topic, body, queue, KEYS=keys)

    def found(key: str) -> list[bytes]:
        response = other_remoting.attempt(wire.QUERY, topic=topic, key=key, maxNum=32, beginTimestamp=0, endTimestamp=2**62)
        return sorted(it.body for it in wire.records(response.body))

    wait_until(lambda: found("b") == [b"first", b"second"], "the index has both")
    assert found("c") == []


def test_a_deleted_topic_loses_its_messages(admin: Admin, remoting: Remoting, topic: str) -> None:
    remoting.publish(topic, b"old")
    assert topic in json.loads(remoting.call(wire.TOPIC_CONFIG, topic=topic, lo=False).body)["topicName"]
    for _ in range(2):
        remoting.call(wire.DELETE_TOPIC, topic=topic)
    assert remoting.attempt(wire.TOPIC_CONFIG, topic=topic, lo=False).code == wire.NO_TOPIC
    assert remoting.publish(admin.topic(topic), b"new")["queueOffset"] == "0"


def reset_after_three_messages(reader: Remoting, other: Remoting, topic: str) -> dict[str, object]:
    """Moves a group from offset 3 to 1. Returns the fields that name its queue."""
    group = unique("group")
    place: dict[str, object] = {"consumerGroup": group, "topic": topic, "queueId": 0}
    for body in payloads(3):
        reader.publish(topic, body)
    for member in (reader, other):
        member.join(group, topic)
    reader.read_queue(group, topic, 3)
    reader.call(wire.COMMIT_OFFSET, **place, commitOffset=3)
    reader.call(wire.RESET_OFFSETS, group=group, topic=topic, queueId=0, offset=1, timestamp=0, isForce="true")
    # The answers follow the notice of the reset.
    assert reader.members(group) == other.members(group)
    return place


def test_a_query_of_a_running_consumer_does_not_undo_a_reset(remoting: Remoting, other_remoting: Remoting, topic: str) -> None:
    place = reset_after_three_messages(remoting, other_remoting, topic)
    for _ in range(2):
        assert remoting.call(wire.QUERY_OFFSET, **place).fields["offset"] == "1"
        remoting.call(wire.COMMIT_OFFSET, **place, commitOffset=3)
    moved = remoting.pull(str(place["consumerGroup"]), topic, 3)
    assert (moved.code, moved.fields["nextBeginOffset"]) == (wire.OFFSET_MOVED, "1")


def test_a_later_owner_of_a_queue_does_not_repeat_a_reset(remoting: Remoting, other_remoting: Remoting, topic: str) -> None:
    place = reset_after_three_messages(remoting, other_remoting, topic)
    group = str(place["consumerGroup"])
    assert other_remoting.call(wire.QUERY_OFFSET, **place).fields["offset"] == "1"
    other_remoting.pull(group, topic, 1)
    other_remoting.call(wire.COMMIT_OFFSET, **place, commitOffset=2)
    assert remoting.call(wire.QUERY_OFFSET, **place).fields["offset"] == "2"
    assert [it.offset for it in remoting.read_queue(group, topic, 1, offset=2)] == [2]
