"""Lookups, partitions and metrics, and NSQ's own tools."""

import subprocess
from typing import Any

import pytest

from benchmarks import nsqd
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS, payloads
from harness.server import Server
from harness.waiting import TIMEOUT_S

from .client import Connections, Http, NsqError, batch, command


def producers(answer: Any) -> list[str]:
    return sorted(f"{node['broadcast_address']}:{node['tcp_port']}" for node in answer["producers"])


def test_lookup_names_the_owner(stable_cluster: Cluster, connect: Connections, http: Http, topic: str) -> None:
    with pytest.raises(NsqError, match="^404 TOPIC_NOT_FOUND"):
        http.get("/lookup", topic=topic)
    assert http.get("/channels", topic=topic) == {"channels": []} and topic not in http.get("/topics")["topics"]
    connect().subscribe(topic)
    for broker in BROKERS:
        answer = Http(stable_cluster.address(broker, "nsq-http")).get("/lookup", topic=topic)
        assert producers(answer) == [stable_cluster.address(stable_cluster.owner(topic, broker), "nsq")]
        assert answer["channels"] == http.get("/channels", topic=topic)["channels"] == ["main"]
    assert topic in http.get("/topics")["topics"] and producers(http.get("/nodes")) == sorted(stable_cluster.addresses)


def test_a_partitioned_topic(stable_cluster: Cluster, connect: Connections, http: Http, topic: str) -> None:
    stable_cluster.rest(BROKERS[0], "PUT", f"/admin/v2/{TOPICS}/{topic}/partitions", 4)
    connect().publish(topic, *payloads(40))
    consumer, ids = connect().subscribe(topic, ready=1), {}
    for number in range(40):
        message = consumer.message()
        assert message.attempts == 1 and (number or consumer.is_quiet())
        ids[message.id] = consumer.finish(message)
    assert sorted(ids.values(), key=int) == payloads(40) and {int(each[:4], 16) for each in ids} == set(range(4))
    owners = {stable_cluster.owner(f"{topic}-partition-{index}", BROKERS[0]) for index in range(4)}
    assert producers(http.get("/lookup", topic=topic)) == sorted(stable_cluster.address(owner, "nsq") for owner in owners)
    assert [name for name in http.get("/topics")["topics"] if topic in name] == [topic]
    http.post("/topic/delete", topic=topic)
    assert consumer.until_closed() == [b"E_SUB_FAILED"] and topic not in http.get("/topics")["topics"]


def test_pipelined_publishes_share_entries_in_order(stable_cluster: Cluster, connect: Connections, topic: str) -> None:
    producer, bodies, topics = connect(), payloads(1200), [topic, f"{topic}-other"]
    commands = [
        command(f"MPUB {name}", batch(body)) if body == bodies[first + 50] else command(f"PUB {name}", body)
        for first in range(0, len(bodies), 100)
        for name in topics
        for body in bodies[first : first + 100]
    ]
    producer.write(b"".join(commands))
    producer.expect_ok(len(commands))
    for name in topics:
        assert stable_cluster.rest(BROKERS[0], "GET", f"/admin/v2/{TOPICS}/{name}/internalStats")["numberOfEntries"] < 600
        assert connect().subscribe(name, ready=2500).take(len(bodies)) == bodies


def test_a_channel_is_a_subscription_with_metrics(stable_cluster: Cluster, connect: Connections, topic: str) -> None:
    connect().publish(topic, *payloads(3))
    connect().subscribe(topic).message()
    subscriptions = stable_cluster.rest(BROKERS[0], "GET", f"/admin/v2/{TOPICS}/{topic}/stats")["subscriptions"]
    assert {name: (each["type"], each["msgBacklog"]) for name, each in subscriptions.items()} == {"main": ("Shared", 3)}
    for name in ("connections", "messages_received_total", "messages_sent_total"):
        assert sum(stable_cluster.metric(f"geminga_nsq_{name}")) > 0


@pytest.mark.full
@pytest.mark.usefixtures("stable_cluster")
@pytest.mark.parametrize("lookup", [False, True], ids=["direct", "lookup"])
def test_nsq_tools(addresses: list[str], topic: str, lookup: bool) -> None:
    def run(program: str, *flags: str, lines: bytes = b"") -> bytes:
        return subprocess.check_output([nsqd.program(program), f"--topic={topic}", *flags], input=lines, timeout=TIMEOUT_S)

    run("to_nsq", f"--nsqd-tcp-address={addresses[1]}", lines=b"\n".join(payloads(50)) + b"\n")
    source = f"--lookupd-http-address={addresses[0]}" if lookup else f"--nsqd-tcp-address={addresses[2]}"
    assert run("nsq_tail", source, "-n=50").split() == payloads(50)
    Http(addresses[0]).post("/channel/create", topic=topic, channel="main")
    run("to_nsq", f"--nsqd-tcp-address={addresses[2]}", lines=b"\n".join(payloads(37)) + b"\n")
    source = f"--{'lookupd' if lookup else 'nsqd'}-http-address={addresses[0]}"
    assert b" 37 " in run("nsq_stat", source, "--channel=main", "--count=1", "--interval=1s")


@pytest.mark.parametrize("size_limit", [0, 200])
def test_a_burst_shares_entries_unless_their_size_is_limited(server: Server, topic: str, size_limit: int) -> None:
    with Connections(server.address) as connect:
        consumer = connect().subscribe(topic, ready=0)
        if size_limit:
            server.rest("POST", f"{TOPICS}/{topic}/maxMessageSize", size_limit)
        connect().publish(topic, *payloads(500))
        entries = server.rest("GET", f"{TOPICS}/{topic}/internalStats")["entriesAddedCounter"]
        assert entries == 500 if size_limit else entries < 100
        assert Http(server.address_of("nsq-http")).channels(topic)["main"]["depth"] == 500
        consumer.send("RDY 100")
        assert consumer.take(500) == payloads(500)
