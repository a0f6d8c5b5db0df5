"""RocketMQ clients in the metrics, the topic stats and the console."""

import time
from pathlib import Path

from benchmarks.rocketmq_admin import GemingaAdmin
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS, payloads
from harness.presets import standalone
from harness.rest import get_text, metric
from harness.waiting import wait_until

from .clients import Client, Consumer, bodies, refused


def test_metrics(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "rocketmq") as server:

        def value(name: str) -> float:
            (only,) = metric(server.http, f"geminga_rocketmq_{name}")
            return only

        topic = GemingaAdmin(server.rest).topic("orders", "TRANSACTION")
        with Client(server.address) as client:
            for resolution in ("COMMIT", "ROLLBACK"):
                client.end(topic, client.send_half(topic, b"x"), resolution)
            client.send_half(topic, b"x")
            client.end(topic, next(client.check_backs(topic)))
            consumer = client.consumer(topic, "group")
            consumer.dead_letter(consumer.receive(2)[0])
            with refused("ILLEGAL_TOPIC"):
                client.route("")
            assert [value(f"messages_{name}_total") for name in ("received", "sent", "dead_lettered")] == [3, 2, 1]
            assert [value(f"transactions_{name}_total") for name in ("committed", "rolled_back")] == [2, 1]
            assert value("transaction_checks_total") >= 1 and value("errors_total") == value("connections") == 1
        wait_until(lambda: value("connections") == 0, "the connection is no longer counted")


def test_a_group_is_a_subscription(stable_cluster: Cluster, client: Client, topic: str, consumer: Consumer) -> None:
    path = f"/admin/v2/{TOPICS}/{topic}"
    for payload in payloads(5):
        client.send(topic, payload)
    consumer.consume(2)
    stats = stable_cluster.rest(BROKERS[0], "GET", f"{path}/stats")
    subscription = stats["subscriptions"][consumer.group]
    assert (stats["msgInCounter"], subscription["type"], subscription["msgBacklog"]) == (5, "Shared", 3)
    assert consumer.group in get_text(f"{stable_cluster.http_url(BROKERS[0])}/console/topic?topic={topic}")
    stable_cluster.rest(BROKERS[0], "POST", f"{path}/subscription/{consumer.group}/skip_all")
    # A poll within 100 ms of a skip may still get prefetched messages.
    time.sleep(0.2)
    client.send(topic, b"after clearing")
    assert bodies(consumer.consume(1)) == [b"after clearing"]
