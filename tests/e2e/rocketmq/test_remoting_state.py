"""Remoting with Pulsar's clients, with operators, with bad input and across crashes."""

import json
import time
import zlib
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any

import pulsar
import pytest

from benchmarks import remoting as wire
from benchmarks.remoting import Refused, Remoting, records
from benchmarks.rocketmq_admin import GemingaAdmin
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS, payloads, unique
from harness.presets import variables
from harness.rest import request
from harness.server import PLAIN_PORTS, Server
from harness.waiting import TIMEOUT_S, wait_until

COMMIT = 8


@pytest.fixture
def remoting(server: Server) -> Iterator[Remoting]:
    with Remoting(server.address) as connected:
        yield connected


@pytest.fixture
def topic(server: Server) -> str:
    return GemingaAdmin(server.rest).topic(unique("topic"))


@pytest.fixture
def native(server: Server) -> Iterator[pulsar.Client]:
    with closing(pulsar.Client(server.url)) as client:
        yield client


def test_routes_name_the_configured_address(binary: str, tmp_path: Path) -> None:
    def server(address: str) -> Server:
        settings = variables("standalone", rocketmq_address=address)
        return Server(binary, tmp_path / "data", ports=["rocketmq", *PLAIN_PORTS], environment=settings)

    with pytest.raises(RuntimeError, match="must be HOST:PORT"):
        server("geminga.example.com").start()
    with server("geminga.example.com:9876") as started, Remoting(started.address) as remoting:
        route = json.loads(remoting.call(wire.ROUTE, topic="TBW102").body)
        assert route["brokerDatas"][0]["brokerAddrs"] == {"0": "geminga.example.com:9876"}


def test_a_new_topic_has_four_queues_and_keeps_its_messages(server: Server, remoting: Remoting) -> None:
    topic = unique("topic")
    assert remoting.attempt(wire.ROUTE, topic=topic).code == wire.NO_TOPIC
    remoting.publish(topic, b"x", queue=3)
    route = json.loads(remoting.call(wire.ROUTE, topic=topic).body)
    assert (route["queueDatas"][0]["writeQueueNums"], route["brokerDatas"][0]["brokerAddrs"]) == (4, {"0": server.address})
    assert server.rest("GET", f"{TOPICS}/{topic}/retention")["retentionTimeInMinutes"] == 72 * 60


def test_existing_topics_and_dead_letters_get_a_retention_unless_they_have_one(server: Server, remoting: Remoting) -> None:
    sent, pulled, own = topics = [GemingaAdmin(server.rest).topic(unique("topic")) for _ in range(3)]
    server.rest("POST", f"{TOPICS}/{own}/retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
    remoting.pull("group", pulled, 0)
    remoting.publish(own, b"x")
    remoting.publish(sent, b"x")
    group = unique("group")
    (record,) = remoting.read_queue(group, sent, 1)
    remoting.call(wire.SEND_BACK, group=group, originTopic=sent, offset=record.log_offset, delayLevel=-1)
    minutes = [server.rest("GET", f"{TOPICS}/{it}/retention")["retentionTimeInMinutes"] for it in (*topics, f"%25DLQ%25{group}")]
    assert minutes == [72 * 60, 72 * 60, 0, 72 * 60]


def test_a_dead_letter_is_redriven_to_the_retry_topic_of_its_group(server: Server, remoting: Remoting) -> None:
    remoting.publish(topic := unique("topic"), b"failed")
    remoting.join(group := unique("group"), topic)
    (record,) = remoting.read_queue(group, topic, 1)
    remoting.call(wire.SEND_BACK, group=group, originTopic=topic, offset=record.log_offset, delayLevel=-1)
    answer = server.rest("POST", f"{TOPICS}/%25DLQ%25{group}/subscription/redrive/redrive", {})
    assert (list(answer["redriven"].values()), answer["skipped"]) == ([1], {})
    assert [it.body for it in remoting.read_queue(group, f"%RETRY%{group}", 1)] == [b"failed"]


def test_a_send_creates_a_deleted_topic_again(server: Server, remoting: Remoting) -> None:
    remoting.publish(topic := unique("topic"), b"old")
    server.rest("DELETE", f"{TOPICS}/{topic}/partitions?force=true")
    assert remoting.publish(topic, b"new")["queueOffset"] == "0"


def test_a_consumer_is_connected_to_its_subscription(server: Server, topic: str) -> None:
    def stats() -> Any:
        return server.rest("GET", f"{TOPICS}/{topic}/stats")["subscriptions"][group]

    with Remoting(server.address) as remoting:
        remoting.join(group := unique("group"), topic)
        remoting.publish(topic, b"x")
        remoting.read_queue(group, topic, 1)
        remoting.call(wire.COMMIT_OFFSET, consumerGroup=group, topic=topic, queueId=0, commitOffset=1)
        wait_until(lambda: remoting.pull(group, topic, 1) and stats()["msgOutCounter"] == 1, "the stats count the message")
        assert len(stats()["consumers"]) == 1 and stats()["lastAckedTimestamp"] > 0
        assert request(server.http, "DELETE", f"/admin/v2/{TOPICS}/{topic}/subscription/{group}")[0] == 412
    wait_until(lambda: not stats()["consumers"], "the consumer has left")


def test_a_message_that_no_frame_can_hold_is_set_aside(remoting: Remoting, native: pulsar.Client, topic: str) -> None:
    producer = native.create_producer(topic, chunking_enabled=True)
    remoting.publish(topic, b"before")
    producer.send(bytes(17 << 20))
    producer.send(b"after")
    assert [it.body[:9] for it in remoting.read_queue("group", topic, 2)] == [b"before", b"after"]


def test_pipelined_sends_share_entries_by_key_and_keep_their_order(server: Server, remoting: Remoting, topic: str) -> None:
    remoting.publish(topic, b"first")
    sent = [(body * (1 + 9000 * (nth % 50 == 7)), f"key{nth // 20}") for nth, body in enumerate(payloads(200))]
    remoting.sendall(b"".join(remoting.frame(wire.SEND, body, **remoting.send_fields(topic, KEYS=key)) for body, key in sent))
    offsets = {it.fields["transactionId"]: int(it.fields["queueOffset"]) for it in (remoting.response() for _ in sent)}
    received = remoting.read_queue("group", topic, len(sent), offset=1)
    assert [(it.body, it.properties["KEYS"]) for it in received] == sent
    assert {it.properties["UNIQ_KEY"]: it.offset for it in received} == offsets
    assert 10 < server.rest("GET", f"{TOPICS}/{topic}/internalStats")["numberOfEntries"] < 100


def test_a_client_creates_a_topic_once(remoting: Remoting) -> None:
    topic = unique("topic")
    answers = [
        remoting.attempt(wire.CREATE_TOPIC, topic=topic, readQueueNums=it, writeQueueNums=it, perm=6).code for it in (2, 2, 3)
    ]
    assert answers == [0, 0, 29] and remoting.publish(topic, b"x", queue=1)["queueId"] == "1"


def test_messages_cross_between_remoting_and_pulsar(remoting: Remoting, native: pulsar.Client, topic: str) -> None:
    consumer = native.subscribe(topic, "native")
    remoting.publish(topic, zlib.compress(b"classic"), system_flags=1, KEYS="k l", shop="7")
    message = consumer.receive(int(TIMEOUT_S * 1000))
    assert (message.data(), message.partition_key(), message.properties()["shop"]) == (b"classic", "k", "7")
    producer = native.create_producer(topic, batching_enabled=True, compression_type=pulsar.CompressionType.LZ4)
    for body in payloads(40):
        producer.send_async(body, None, properties={"shop": "8"}, partition_key="key")
    producer.flush()
    native.create_producer(topic, chunking_enabled=True).send(bytes(3 << 20))
    *batched, large = remoting.read_queue("group", topic, 41, offset=1)
    assert [(it.offset, it.body, it.properties["KEYS"], it.properties["shop"]) for it in batched] == [
        (1 + nth, body, "key", "8") for nth, body in enumerate(payloads(40))
    ]
    assert large.body == bytes(3 << 20) and len({it.properties["UNIQ_KEY"] for it in batched}) == 40


def test_a_delay_from_pulsar_reaches_a_push_consumer_through_its_retry_topic(
    remoting: Remoting, native: pulsar.Client, topic: str
) -> None:
    group, producer, due = unique("group"), native.create_producer(topic), time.time() + 3
    remoting.join(group, topic)
    producer.send(b"late", deliver_after=timedelta(seconds=3))
    producer.send(b"now")
    assert [it.body for it in remoting.read_queue(group, topic, 1)][-1] == b"now"
    # On a slow machine it may have been due at the first pull.
    if time.time() < due:
        (late,) = remoting.read_queue(group, f"%RETRY%{group}", 1)
        assert (late.body, late.properties["RETRY_TOPIC"], late.reconsumed) == (b"late", topic, 0) and time.time() >= due


def test_an_offset_is_the_position_of_a_subscription(
    server: Server, remoting: Remoting, native: pulsar.Client, topic: str
) -> None:
    place = {"consumerGroup": "group", "topic": topic, "queueId": 0}
    producer = native.create_producer(topic, batching_enabled=True, batching_max_messages=5, batching_max_publish_delay_ms=60_000)
    remoting.call(wire.COMMIT_OFFSET, commitOffset=0, **place)
    for body in payloads(10):
        producer.send_async(body, None)
    producer.flush()
    for offset in (2, 7, 3, 10, 8):
        remoting.call(wire.COMMIT_OFFSET, commitOffset=offset, **place)
        assert remoting.call(wire.QUERY_OFFSET, **place).fields["offset"] == str(offset)
    remoting.call(wire.COMMIT_OFFSET, commitOffset=9, **place)
    server.rest("POST", f"{TOPICS}/{topic}/subscription/group/skip_all")
    remoting.call(wire.COMMIT_OFFSET, commitOffset=9, **place)
    assert remoting.call(wire.QUERY_OFFSET, **place).fields["offset"] == "10"


def test_a_crash_keeps_offsets_locks_timers_and_transactions(server: Server, remoting: Remoting, topic: str) -> None:
    place = {"consumerGroup": "group", "topic": topic, "queueId": 0}
    server.rest("PUT", f"{TOPICS}/{topic}/subscription/native")
    remoting.publish(topic, b"first")
    remoting.call(wire.COMMIT_OFFSET, commitOffset=1, **place)
    assert remoting.lock("group", topic, 0) == {0}
    remoting.publish(topic, b"half", system_flags=4, TRAN_MSG="true", PGROUP="senders")
    remoting.publish(topic, b"timed", TIMER_DELAY_MS=2000)
    server.restart()
    # No RocketMQ client is connected.
    with closing(pulsar.Client(server.url)) as native:
        consumer = native.subscribe(topic, "native")
        assert [consumer.receive(int(TIMEOUT_S * 1000)).data() for _ in range(2)] == [b"first", b"timed"]
    with Remoting(server.address) as again:
        assert (again.call(wire.QUERY_OFFSET, **place).fields["offset"], again.lock("group", topic, 0)) == ("1", set())
        again.call(wire.HEARTBEAT, {"clientID": "restarted", "producerDataSet": [{"groupName": "senders"}]})
        check = again.notice(wire.CHECK_TRANSACTION)
        assert records(check.body)[0].body == b"half"
        again.call(
            wire.END_TRANSACTION,
            producerGroup="senders",
            commitLogOffset=check.fields["commitLogOffset"],
            commitOrRollback=COMMIT,
        )
        assert again.read_queue("group", topic, 2, offset=1)[-1].body == b"half"


def test_a_message_that_its_topic_would_refuse_is_refused_before_its_delay(
    server: Server, remoting: Remoting, topic: str
) -> None:
    server.rest("POST", f"{TOPICS}/{topic}/maxMessageSize", 1000)
    with pytest.raises(Refused, match=f"^{wire.MESSAGE_ILLEGAL}:"):
        remoting.publish(topic, bytes(2000), DELAY=1)
    with pytest.raises(Refused, match=f"^{wire.MESSAGE_ILLEGAL}:"):
        remoting.publish(topic, zlib.compress(bytes(50 << 20)), system_flags=1)


def test_a_bad_frame_closes_only_its_connection(server: Server, remoting: Remoting, topic: str) -> None:
    oversized, not_json, long_header = (20 << 20).to_bytes(4) + bytes(4), wire.sized(b"\0\0\0\1{", 4), wire.sized(b"\0\0\0\2{", 4)
    for frame in (oversized, not_json, long_header, b"GET / HTTP/1.1\r\n\r\n"):
        with Remoting(server.address) as connection:
            connection.sendall(frame)
            assert connection.until_closed() == []
    generator = Random(58)
    for number in range(40):
        with Remoting(server.address, is_binary=number % 2 == 0) as connection:
            connection.send_corrupted(connection.frame(wire.MAX_OFFSET, topic=topic, queueId=0), generator)
    remoting.publish(topic, b"still works")
    assert records(remoting.pull("group", topic, 0, wait_ms=10_000).body)[0].body == b"still works"


@pytest.mark.full
def test_timers_and_groups_survive_the_loss_of_either_broker(cluster: Cluster) -> None:
    topic, group = unique("topic"), unique("group")
    for round_number, (lost, kept) in enumerate((BROKERS, BROKERS[::-1])):
        cluster.spread_bundles()
        with (
            Remoting(cluster.addresses[BROKERS.index(lost)]) as leaving,
            Remoting(cluster.addresses[BROKERS.index(kept)]) as staying,
        ):
            leaving.publish(topic, b"timed", TIMER_DELAY_MS=1500)
            for member in (leaving, staying):
                member.join(group, topic)
            assert leaving.lock(group, topic, round_number) == {round_number}
            cluster.kill(lost)
            wait_until(lambda: staying.members(group) == {staying.client_id}, "one member is left")
            assert staying.lock(group, topic, round_number) == set()
            assert staying.read_queue(group, topic, 1, offset=round_number)[0].body == b"timed"
        cluster.start_broker(lost)
