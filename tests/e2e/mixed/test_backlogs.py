"""The topic list, stats, metrics and `doctor` count messages, the readers of every protocol, and unloaded topics."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import TopicPartition

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Kafka, commit, numbered, receive
from e2e.mqtt.clients import Mqtt
from e2e.nsq.client import Nsq
from e2e.topics.context import Context, Record
from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE, TOPICS, unique
from harness.processes import capture
from harness.rest import call, get_text, metric
from harness.server import Server
from harness.waiting import wait_until


@pytest.fixture
def context(server: Server, tmp_path: Path) -> Iterator[Context]:
    with closing(Context(server.url, server.http, unique("public/backlogs"), tmp_path, server)) as created:
        yield created


def listed(http: str, topic: str, **expected: object) -> dict[str, Any]:
    """Waits until the topic list shows these exact figures."""
    namespace, _, name = topic.removeprefix("persistent://").rpartition("/")

    def matches() -> Any:
        (summary,) = call(http, "GET", f"/admin/v2/namespaces/{namespace or NAMESPACE}/topicList?search={name}")["topics"]
        assert (summary["activity"] or {}).items() >= (expected | {"backlogIsEstimate": False}).items(), summary
        return summary["activity"]

    return dict(wait_until(matches, f"the list shows {expected}", ignoring=(AssertionError,)))


def scraped(urls: list[str], name: str, topic: str, *expected: int) -> None:
    """Waits until the brokers together have exactly these series of a topic."""

    def values() -> list[float]:
        pages = "".join(get_text(f"{url}/metrics") for url in urls)
        return [float(value) for value in re.findall(rf'\n{name}{{.*topic="[^"]*{topic}.*}} (\S+)', pages)]

    wait_until(lambda: values() == list(expected), f"{name} is {expected}")


def shown(server: Server, *arguments: str) -> str:
    status, output = capture(server.binary, "admin", *arguments, "--http", server.http)
    assert status == 0, output
    return " ".join(output.split())


@pytest.mark.parametrize("end", [Server.stop, Server.kill])
def test_a_backlog_shows_after_a_restart(server: Server, context: Context, end: Any) -> None:
    topic, closed = context.topic(), context.topic()
    context.publish(topic, [Record("", b"m")] * 777)
    context.publish(closed, [Record("", b"m")] * 5)
    context.unload(closed)
    end(server)
    server.start()
    listed(server.http, topic, backlog=777, backlogMessages=777)
    scraped([server.http], "pulsar_subscription_back_log", topic, 777)
    assert f"keep of {topic}, with 777 messages" in shown(server, "doctor")
    listed(server.http, closed, backlog=5, topics=0, unloadedTopics=1)

    context.call("POST", f"{closed}/subscription/keep/skip/2")
    context.unload(closed)
    scraped([server.http], "pulsar_msg_backlog", closed, 3)
    for name in (topic, closed):
        context.call("DELETE", name)
        scraped([server.http], "pulsar_msg_backlog", name)


def test_a_backlog_counts_the_messages_of_batches(server: Server, context: Context) -> None:
    topic = context.topic()
    for size in (900, 3, 1000, 40):
        context.publish(topic, [Record("", b"m")] * size, batching=True)
    listed(server.http, topic, backlog=4, backlogMessages=1943)
    status, output = capture(server.binary, "consume", topic, "-s", "keep", "-n", "910", "--http", server.http)
    assert status == 0, output
    listed(server.http, topic, backlog=2, backlogMessages=1033)
    wait_until(lambda: "Backlog messages: 1033 " in shown(server, "subscriptions", "stats", topic, "keep"), "the count")
    wait_until(lambda: re.search(r">1\D033<", get_text(f"{server.http}/console/topic?topic={topic}")), "the console's count")
    context.unload(topic)
    listed(server.http, topic, backlog=2, backlogMessages=1033, topics=0)
    assert "1033" in shown(server, "topics", "list", context.namespace)
    assert context.backlog(topic, "keep") == 2
    context.call("DELETE", topic)


def test_a_kafka_group_has_a_backlog_and_traffic(server: Server) -> None:
    with Kafka(server.address_of("kafka")) as kafka:
        topic, group = kafka.topic(2), unique("group")
        kafka.write(topic, numbered(5000))
        member = kafka.member(group, topic)
        receive(member, 100)
        commit(member, TopicPartition(topic, 0, 100))
        assert listed(server.http, topic, backlog=0, backlogMessages=4900, groups=1, connectedConsumers=1)["rateOut"] > 0
    assert server.rest("GET", f"{TOPICS}/{topic}/partitioned-stats")["msgRateOut"] > 0
    stats = shown(server, "topics", "stats", topic)
    assert "Backlog messages: 4900 " in stats and group in stats, stats
    for page in (f"topics?search={topic}", f"topic?topic={topic}"):
        assert re.search(r">4\D900<", get_text(f"{server.http}/console/{page}")), page
    server.stop()
    server.start()
    scraped([server.http], "geminga_group_lag_messages", topic, 4900)
    assert server.rest("GET", "overview")["activity"]["backlogMessages"] >= 4900


def test_the_consumers_of_queues_and_sessions_count(server: Server) -> None:
    with Amqp(server.address_of("amqp")) as amqp, ExitStack() as nsq, Mqtt(server.address_of("mqtt")) as mqtt:
        channel, topic = amqp.channel(), unique("channel")
        queue = channel.queue()
        for _ in range(3):
            channel.consume(queue)
            nsq.enter_context(Nsq(server.address_of("nsq"))).subscribe(topic)
            mqtt.client().subscribe("#")
        channel.publish(queue, b"1", b"2")
        assert listed(server.http, queue, connectedConsumers=3, messagesOut=2, backlogMessages=2)["rateOut"] > 0
        assert "a queue with 3 consumers" in shown(server, "explain", queue)
        for name in (topic, "mqtt"):
            listed(server.http, name, connectedConsumers=3)
    for name in (queue, topic, "mqtt"):
        listed(server.http, name, connectedConsumers=0)


def test_a_redrive_is_recorded_after_its_topic_has_moved(cluster: Cluster, tmp_path: Path) -> None:
    (first, second), dead_letters = BROKERS, unique("failed")
    path = f"/admin/v2/{TOPICS}/{dead_letters}/subscription/redrive"
    cluster.rest(first, "PUT", path)
    cluster.place(dead_letters, first)
    with closing(Context(cluster.url, cluster.http, unique("public/slow"), tmp_path)) as context, ThreadPoolExecutor() as pool:
        context.publish(dead_letters, [Record("", b"m" * 100_000)] * 30)
        context.set_policy("publishRate", {"publishThrottlingRateInMsg": 10, "publishThrottlingRateInByte": -1})
        target = context.topic()
        redrive = pool.submit(cluster.rest, first, "POST", f"{path}/redrive", {"to": target})
        wait_until(lambda: context.backlog(target, "keep"), "the redrive has begun")
        cluster.place(dead_letters, second)
        redrive.result()
        assert (context.backlog(target, "keep"), cluster.rest(second, "GET", f"{path}/deadLetters")["messages"]) == (30, [])


def test_one_broker_reports_an_unloaded_backlog(cluster: Cluster, tmp_path: Path) -> None:
    (first, second), topic = BROKERS, unique("quiet")
    cluster.rest(first, "PUT", f"/admin/v2/{TOPICS}/{topic}/subscription/keep")
    with closing(Context(cluster.url, cluster.http, unique("public/unused"), tmp_path)) as context:
        context.publish(topic, [Record("", b"m")] * 777)

    def is_reported(*brokers: str) -> None:
        urls = [cluster.http_url(name) for name in brokers]
        scraped(urls, "pulsar_msg_backlog", topic, 777)
        wait_until(lambda: all(metric(url, "geminga_unloaded_topics_incomplete") == [0] for url in urls), "all is read")
        for url in urls:
            listed(url, topic, backlog=777)

    cluster.place(topic, first)
    cluster.place(topic, second)
    is_reported(*BROKERS)
    cluster.split(cluster.bundle(topic, first), first)
    is_reported(*BROKERS)
    cluster.place(topic, second)
    cluster.rest(second, "PUT", f"/admin/v2/{TOPICS}/{topic}/subscription/leaves-the-cursor-log-open")
    cluster.kill(second)
    is_reported(first)
    cluster.terminate(first)
    for name in BROKERS:
        cluster.start_broker(name)
    is_reported(*BROKERS)
