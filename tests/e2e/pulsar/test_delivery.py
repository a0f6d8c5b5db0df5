"""Checks how the official Java, Go and Python (C++) clients get along with a cluster when sends fail or batches are redelivered.

batches    A consumer with a receiver queue of 10 acknowledges all but the first message of three batches, and gets the rest
           again by negative acknowledgement and by resubscribing. Delivery must go on, and the permits must match the queue.
oversized  A bookie's size limit is lowered under connected producers. A send above it must fail, and the next must succeed.
refused    Releases of the Go client that take a refusal as final send above the topic's size limit, with the same result.
outage     Producers keep sending through an outage of etcd, and then of all bookies. Every topic must hold its messages in order.
"""

import concurrent.futures
import contextlib
import shutil
import subprocess
import sys
import time

import pulsar
import pytest

from clients.java_program import JAVA
from clients.wire import Raw
from harness import tools
from harness.cluster import Cluster
from harness.names import TOPICS
from harness.waiting import wait_until

TIMEOUT = 120
MAX_MESSAGE_SIZE_FIELD = 3


@contextlib.contextmanager
def paused_client(command, case, cluster, topic):
    """Runs a client up to its pause. When the block ends, the client continues and must exit with success."""
    with (
        concurrent.futures.ThreadPoolExecutor(1) as pool,
        subprocess.Popen(
            [*command, case, cluster.url, topic], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as process,
    ):
        try:
            assert pool.submit(lambda: "ready\n" in process.stdout).result(TIMEOUT), f"{topic}: the client failed"
            yield
            process.communicate("\n", TIMEOUT)
            assert process.returncode == 0, f"{topic}: the client failed"
        finally:
            process.kill()


def stats(cluster, topic):
    return cluster.get(f"/admin/v2/persistent/public/default/{topic}/stats")


@pytest.fixture
def cluster(binary, etcd, tmp_path):
    with Cluster(binary, tmp_path, etcd) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def clients(classpath):
    return {
        "python": [sys.executable, tools.CLIENTS / "delivery_client.py"],
        "go": [tools.go_program("delivery")],
        "java": [*JAVA, "-cp", classpath, "Delivery"],
    }


def test_batches(cluster, clients):
    def is_settled(subscription):
        # A client returns permits once it has consumed half of its queue.
        permits = subscription["consumers"][0]["availablePermits"]
        counts = [subscription[name] for name in ("msgBacklog", "unackedMessages", "msgOutCounter")]
        return 5 < permits <= 10 and counts == [0, 0, 30 + 3 + 3 + 10]

    for name, command in clients.items():
        topic = f"batches-{name}"
        with paused_client(command, "batches", cluster, topic):
            wait_until(lambda topic=topic: is_settled(stats(cluster, topic)["subscriptions"]["s"]), f"{topic} is settled")


def test_oversized(cluster, clients):
    with contextlib.ExitStack() as running:
        for name, command in clients.items():
            running.enter_context(paused_client(command, "oversized", cluster, f"oversized-{name}"))
        cluster.kill("bookie-2")
        cluster.settings = {"GEMINGA_BOOKIE_MAX_MESSAGE_SIZE": "192 KiB"}
        cluster.up()
        wait_until(lambda: announced_limit(cluster) == 192 << 10, "the broker announces the lower limit")
    for name in clients:
        assert stats(cluster, f"oversized-{name}")["msgInCounter"] == 1, name


@pytest.mark.full
@pytest.mark.parametrize("version", [pytest.param("0.12.1", marks=pytest.mark.long), "0.18.0"])
def test_refused(server, tmp_path, version):
    tools.require("go")
    module, topic = shutil.copytree(tools.CLIENTS / "go", tmp_path / "go"), f"refused-{version}"
    for step in f"mod edit -require=github.com/apache/pulsar-client-go@v{version}", "build -mod=mod -o client ./delivery":
        subprocess.run(["env", "CGO_ENABLED=0", "go", *step.split()], cwd=module, check=True)
    with paused_client([module / "client"], "refused", server, topic):
        server.rest("POST", f"{TOPICS}/{topic}/maxMessageSize", 1000)


def announced_limit(cluster):
    host, port = cluster.url.removeprefix("pulsar://").split(":")
    with Raw(host, int(port)) as connection:
        return connection.connected.get(MAX_MESSAGE_SIZE_FIELD)


@pytest.mark.long
@pytest.mark.parametrize(
    ("stopped", "seconds"), [(["etcd"], 35), (["bookie-0", "bookie-1", "bookie-2"], 10)], ids=["etcd", "bookies"]
)
def test_outage(cluster, stopped, seconds):
    client = pulsar.Client(cluster.url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
    cluster.send("POST", "/admin/v2/namespaces/public/default/retention", b'{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}')
    topics = [f"outage-{stopped[0]}-{n}" for n in range(16)]
    producers = [client.create_producer(topic, send_timeout_millis=0, max_pending_messages=0) for topic in topics]
    results, sent, start = [], 0, time.monotonic()
    assert cluster.run("down", *stopped)[0]
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        restart = pool.submit(lambda: (time.sleep(seconds), cluster.up(), time.sleep(3)))
        while not restart.done():
            for producer in producers:
                producer.send_async(b"%d" % sent, lambda result, _: results.append(result))
            sent += 1
            time.sleep(max(0, start + sent / 200 - time.monotonic()))
        restart.result()
    for producer in producers:
        producer.flush()
    wait_until(lambda: len(results) == sent * len(topics), "all sends have a result")
    assert set(results) == {pulsar.Result.Ok}, set(results)
    for topic in topics:
        reader, expected = client.create_reader(topic, pulsar.MessageId.earliest), 0
        while expected < sent:
            # A send whose receipt was lost may be stored twice, but none may come before an earlier one.
            number = int(reader.read_next(30_000).data())
            assert number <= expected, f"{topic}: message {number} was stored before message {expected}"
            expected += number == expected
    client.close()
    print(f"figure: {', '.join(stopped)} down for {seconds} s: {sent} messages in order on each of {len(topics)} topics")
