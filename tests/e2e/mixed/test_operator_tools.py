"""`geminga admin` and the REST API manage the connections, groups, queues and retained messages of all brokers."""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
from confluent_kafka import TopicPartition

from e2e.amqp.clients import Amqp, bodies
from e2e.kafka.clients import NOW_MS, Kafka, acquire, commit, numbered, pulsar_client, receive
from e2e.mqtt.clients import Mqtt
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client
from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE, unique
from harness.processes import capture
from harness.rest import Admin, request
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until
from upgrade.protocol_load import WebSocket

FIRST, SECOND = BROKERS


class Tool:
    """`geminga admin` on one broker."""

    def __init__(self, cluster: Cluster, broker: str) -> None:
        self.binary, self.http = cluster.binary, cluster.http_url(broker)

    def text(self, *arguments: object, fails: bool = False) -> str:
        status, output = capture(self.binary, "admin", *arguments, "--http", self.http)
        assert status == fails, output
        return output

    def __call__(self, *arguments: object) -> Any:
        return json.loads(self.text(*arguments, "--output", "json") or "null")

    def causes(self, *arguments: str) -> set[str]:
        return {finding["cause"] for finding in self("explain", *arguments)["findings"]}


@pytest.fixture
def admin(stable_cluster: Cluster) -> Tool:
    return Tool(stable_cluster, FIRST)


@pytest.fixture
def kafka(stable_cluster: Cluster) -> Iterator[Kafka]:
    with Kafka(stable_cluster.address(SECOND, "kafka")) as created:
        yield created


def test_one_broker_lists_and_closes_the_connections_of_another(stable_cluster: Cluster, admin: Tool, kafka: Kafka) -> None:
    def address(protocol: str) -> str:
        return stable_cluster.address(SECOND, protocol)

    topic = unique("connected")
    stable_cluster.place(topic, SECOND)
    with ExitStack() as stack:
        stack.enter_context(pulsar_client(stable_cluster.service_url(SECOND))).create_producer(topic)
        kafka.write(kafka.topic(), numbered(1), client_id="till")
        device = stack.enter_context(Mqtt(address("mqtt"))).client("sensor")
        stack.enter_context(Amqp(address("amqp"))).channel(client_properties={"connection_name": "worker"})
        nsq = stack.enter_context(Nsq(address("nsq"), client_id="mailer")).subscribe(topic)
        stack.enter_context(Client(address("rocketmq"))).route(topic)
        websocket = stack.enter_context(WebSocket(address("http"), f"producer/persistent/{NAMESPACE}/{topic}"))
        websocket.put(payload="MQ==")
        websocket.get()

        listed = admin("connections", "list", "--tenant", "public")
        assert set(listed["byProtocol"]) == {"pulsar", "kafka", "mqtt", "amqp", "nsq", "rocketmq", "websocket"}, listed
        assert {it["client"] for it in listed["connections"]} >= {"till", "sensor", "worker", "mailer"}
        assert all(it["bytesIn"] and it["bytesOut"] for it in listed["connections"]), listed
        closed = {it["id"] for it in listed["connections"]}
        for name in closed:
            admin("connections", "close", name)
        device.await_disconnect()
        nsq.until_closed()
        wait_until(lambda: closed.isdisjoint(it["id"] for it in admin("connections", "list")["connections"]), "all are closed")
        assert "GM-" in admin.text("connections", "close", closed.pop(), fails=True)


def test_a_tenant_sees_and_closes_only_its_own_connections(secure: Server) -> None:
    with Mqtt(secure.address_of("mqtt")) as mqtt:
        clients = {name: mqtt.client(name, login=(secure.create_tenant(name), token(f"{name}-admin"))) for name in ("a", "b")}
        ids = {it["client"]: it["id"] for it in secure.rest("GET", "connections?protocol=mqtt")["connections"]}
        own = Admin(secure.http, token("a-admin"), secure.rest.tls)
        assert [(it["client"], it["role"]) for it in own("GET", "tenants/a/connections")["connections"]] == [("a", "a-admin")]
        for method, path, status in [
            ("GET", "connections", 403),
            ("GET", "tenants/b/connections", 403),
            ("DELETE", f"tenants/b/connections/{ids['b']}", 403),
            ("DELETE", f"tenants/a/connections/{ids['b']}", 404),
        ]:
            with pytest.raises(HTTPError, match=str(status)):
                own(method, path)
        own("DELETE", f"tenants/a/connections/{ids['a']}")
        clients["a"].await_disconnect()
        clients["b"].publish("still/connected", b"1")


def test_a_reset_counts_what_a_group_skips_and_repeats(stable_cluster: Cluster, admin: Tool, kafka: Kafka) -> None:
    topic, group = kafka.topic(2), unique("group")
    for partition, broker in enumerate(BROKERS):
        stable_cluster.place(f"{topic}-partition-{partition}", broker)
        kafka.write(topic, numbered(10), partition)

    def reset(*flags: object, tool: Tool = admin) -> tuple[int, int, list[int | None]]:
        result = tool("groups", "reset", NAMESPACE, group, *flags)
        return result["skipped"], result["repeated"], [kafka.committed(group, topic, partition) for partition in (0, 1)]

    with closing(kafka.member(group, topic)) as member:
        receive(member, 20)
        commit(member, TopicPartition(topic, 0, 2), TopicPartition(topic, 1, 9))
        assert reset("--offset", 5, "--dry-run") == (3, 4, [2, 9])
        assert "has members" in admin.text("groups", "reset", NAMESPACE, group, "--to", "latest", "--yes", fails=True)
    assert "--yes" in admin.text("groups", "reset", NAMESPACE, group, "--to", "latest", fails=True)
    assert reset("--shift", -3, "--yes") == (0, 5, [0, 6])
    other = Tool(stable_cluster, SECOND)
    assert reset("--to", "latest", "--topic", f"{topic}-partition-1", "--yes", tool=other) == (4, 0, [0, 10])
    stable_cluster.rest(FIRST, "POST", f"/admin/v2/namespaces/{NAMESPACE}/groups/{group}/reset", {"to": {"time": NOW_MS + 7}})
    assert reset("--to", "earliest", "--dry-run") == (0, 14, [7, 7])
    assert topic in admin.text("explain", "--group", group)

    found = admin("topics", "browse", topic, "--partition", 1, "--offset", 8)
    assert [(it["partition"], it["offset"], it["key"]) for it in found] == [(1, 8, "key-8"), (1, 9, "key-9")]


def test_a_share_group_reads_again_after_a_reset(admin: Tool, kafka: Kafka) -> None:
    topic, group = kafka.topic(), kafka.configure_group(unique("share"), share_auto_offset_reset="earliest")
    kafka.write(topic, numbered(5))
    with Kafka(kafka.address) as first:
        member = first.share_member(group, topic)
        acquire(member, 5)
        member.commit_sync()
    assert admin("groups", "reset", NAMESPACE, group, "--offset", 3, "--yes")["repeated"] == 2
    assert [it.offset() for it in acquire(kafka.share_member(group, topic), 2)] == [3, 4]


@pytest.mark.parametrize("flags", [[], ["--transient"]])
def test_a_queue_from_declaration_to_purge(stable_cluster: Cluster, admin: Tool, flags: list[str]) -> None:
    queue, dead, exchange = unique("work"), unique("dead"), unique("events")
    admin("exchanges", "declare", NAMESPACE, exchange, "--type", "topic")
    admin("queues", "declare", NAMESPACE, dead, *flags)
    arguments = ["--arg", "x-dead-letter-exchange=", "--arg", f"x-dead-letter-routing-key={dead}"]
    admin("queues", "declare", NAMESPACE, queue, *flags, *arguments)
    assert "GM-" in admin.text("queues", "declare", NAMESPACE, queue, fails=True)
    admin("queues", "bind", NAMESPACE, queue, exchange, "--key", "order.*")
    with Amqp(stable_cluster.address(SECOND, "amqp")) as amqp:
        channel = amqp.channel()
        channel.publish("order.new", b"1", b"2", b"3", exchange=exchange)
        assert [it["value"] for it in admin("queues", "peek", NAMESPACE, queue, "-n", 2)] == ["1", "2"]
        assert "queue_without_consumers" in admin.causes("--queue", queue)
        taken = [channel.get(queue) for _ in range(3)]
        assert bodies(taken) == [b"1", b"2", b"3"] and not any(it.method.redelivered for it in taken)
        channel.basic_nack(taken[-1].tag, multiple=True, requeue=False)
        channel.await_depth(dead, 3)
        channel.publish(dead, b"no dead letter")

        counted = admin("queues", "redrive", NAMESPACE, dead, "--dry-run")
        assert (counted["redriven"], sum(counted["skipped"].values()), channel.depth(dead)) == ({queue: 3}, 1, 4)
        assert admin("queues", "redrive", NAMESPACE, dead, "-n", 1)["redriven"] == {queue: 1}
        assert channel.get(queue, auto_ack=True).method.routing_key == "order.new"
        assert "1 message could not be redriven" in admin.text("queues", "redrive", NAMESPACE, dead, fails=True)
        admin("queues", "redrive", NAMESPACE, dead, "--to", queue)
        assert (channel.depth(queue), channel.depth(dead)) == (3, 0)

        assert "3 messages" in admin.text("queues", "purge", NAMESPACE, queue, "--dry-run")
        admin("queues", "purge", NAMESPACE, queue, "--yes")
        admin("queues", "unbind", NAMESPACE, queue, exchange, "--key", "order.*")
        channel.publish("order.new", b"4", exchange=exchange)
        assert channel.drain(queue) == []


def test_retained_messages_and_a_session(stable_cluster: Cluster, admin: Tool) -> None:
    def names(query: str) -> list[str]:
        path = f"/admin/v2/namespaces/{NAMESPACE}/mqttRetained?{query}"
        return [it["name"] for it in stable_cluster.rest(SECOND, "GET", path)]

    with Mqtt(stable_cluster.address(SECOND, "mqtt")) as mqtt:
        mqtt.client("away", persistent=True).subscribe("room/#").close()
        for name in ["room/c", "room/a", "hall", "room/b"]:
            mqtt.client().publish(name, name.encode(), retain=True)
        assert names("from=room/a&limit=2") == ["room/a", "room/b"]
        assert admin("retained", "show", NAMESPACE, "hall")["value"] == "hall"
        admin("retained", "delete", NAMESPACE, "room/b", "--yes")
        assert [it["name"] for it in admin("retained", "list", "--filter", "room/+")] == ["room/a", "room/c"]
        assert "session_disconnected" in admin.causes("--session", "away")


def test_a_channel_is_explained_by_its_name(stable_cluster: Cluster, admin: Tool) -> None:
    topic, channel = unique("mail"), unique("channel")
    stable_cluster.place(topic, SECOND)
    with Nsq(stable_cluster.address(SECOND, "nsq")) as nsq:
        nsq.subscribe(topic, channel, ready=0).publish(topic, b"1")
        wait_until(lambda: "RDY count" in admin.text("explain", "--channel", channel), "the missing RDY is named")
        assert f"Topic {topic}:" in admin.text("explain", "--channel", channel)
    assert "GM-" in admin.text("explain", "--channel", "missing", fails=True)


def test_subjects(admin: Tool, tmp_path: Path) -> None:
    for kind in ["int", "long", "string"]:
        (tmp_path / kind).write_text(f'"{kind}"')
    for kind in ["int", "long"]:
        admin("subjects", "upload", NAMESPACE, "count", tmp_path / kind)
    assert "GM-" in admin.text("subjects", "check", NAMESPACE, "count", tmp_path / "string", fails=True)
    assert (admin("subjects", "list"), admin("subjects", "versions", NAMESPACE, "count")) == (["count"], [1, 2])
    assert admin.text("subjects", "get", NAMESPACE, "count", "--version", 1) == '"int"\n'
    admin("subjects", "delete", NAMESPACE, "count", "--yes")
    admin("schemas", "upload", "typed", tmp_path / "int", "--type", "avro")
    assert (admin("subjects", "list"), admin("schemas", "topics", NAMESPACE)) == ([], ["typed"])


def test_the_history_has_the_traffic_of_another_broker(stable_cluster: Cluster, admin: Tool, kafka: Kafka) -> None:
    topic, begun = kafka.topic(), time.time() * 1000
    stable_cluster.place(f"{topic}-partition-0", SECOND)
    kafka.write(topic, numbered(5000), batch_size=100_000)

    def published() -> float:
        samples = stable_cluster.rest(FIRST, "GET", "/admin/v2/history")["samples"]
        return float(sum(it["rateIn"] * 10 for it in samples if it["time"] > begun - 10_000))

    wait_until(lambda: published() > 4000, "the traffic is recorded")
    assert len(admin.text("history").splitlines()) > 1


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", "connections?protocol=smtp", None),
        ("DELETE", "connections/nonsense", None),
        ("POST", "NAMESPACE/groups/missing/reset", {"to": "earliest"}),
        ("POST", "NAMESPACE/groups/missing/reset", {"to": "latest", "topic": "other/namespace/topic"}),
        ("PUT", "NAMESPACE/amqpQueues", None),
        ("PUT", "NAMESPACE/amqpExchanges?name=new", {"type": "unknown"}),
        ("POST", "NAMESPACE/amqpQueues/purge?name=missing", None),
        ("GET", "NAMESPACE/mqttRetained?filter=%23/a", None),
        ("GET", "NAMESPACE/mqttSessions/explain?name=missing", None),
    ],
)
def test_bad_input_gets_a_coded_error(admin: Tool, method: str, path: str, body: object) -> None:
    target = f"/admin/v2/{path.replace('NAMESPACE', f'namespaces/{NAMESPACE}')}"
    status, text = request(admin.http, method, target, json.dumps(body) if body else None)
    assert 400 <= status < 500 and "GM-" in text, (status, text)
