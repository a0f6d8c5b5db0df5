"""Runs the Flink job of docs/guides/flink.md on a cluster, kills a broker, and checks that each result appears once.

Needs a JDK and Maven, which fetches Flink.
"""

import shutil
import subprocess
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import pulsar
import pytest

from clients.java_program import JAVA, TIMEOUT_S
from harness import tools
from harness.cluster import Cluster
from harness.tools import GUIDES
from harness.waiting import wait_until

from .brokers import coordinator_owner, service_url, two_brokers

WORDS = 7
# The job always has about this many messages in progress.
WINDOW = 500
OPTIONS = [f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("util", "lang")]


def build(directory: Path) -> str:
    """Returns the job's class path."""
    project = shutil.copytree(GUIDES / "flink", directory / "job")
    subprocess.run("mvn -q -B compile dependency:build-classpath -Dmdep.outputFile=classpath".split(), cwd=project, check=True)
    return f"{project}/target/classes:{(project / 'classpath').read_text()}"


class Traffic:
    def __init__(self, client: pulsar.Client, nodes: Cluster) -> None:
        self.nodes = nodes
        self.consumer = client.subscribe("counts", "check")
        self.producer = client.create_producer("words", send_timeout_millis=0)
        self.sent: Counter[str] = Counter()
        # The id of each result. A redelivery has the same id; a duplicate has another.
        self.results: dict[str, str] = {}

    def send(self) -> None:
        word = f"word-{self.sent.total() % WORDS}"
        self.producer.send(word.encode())
        self.sent[word] += 1

    def receive(self) -> None:
        with suppress(pulsar.Timeout):
            while True:
                message = self.consumer.receive(1)
                result, message_id = message.data().decode(), str(message.message_id())
                assert self.results.setdefault(result, message_id) == message_id, f"the result {result} is stored twice"
                word, count = result.split()
                assert int(count) <= self.sent[word], f"{result}, but the word was sent {self.sent[word]} times"

    def run_until(self, results: int, window: int = WINDOW) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while len(self.results) < results:
            assert time.monotonic() < deadline, f"only {len(self.results)} of {results} results have arrived"
            self.nodes.assert_running("flink")
            if self.sent.total() < len(self.results) + window:
                self.send()
            self.receive()


def open_transactions(nodes: Cluster) -> int:
    return len(nodes.rest(nodes.names("broker")[0], "GET", "/admin/v3/transactions/slowTransactions/0"))


def check(traffic: Traffic, nodes: Cluster) -> None:
    traffic.run_until(2 * WINDOW)
    victim = coordinator_owner(nodes)

    def keep_busy() -> int:
        traffic.send()
        return open_transactions(nodes)

    interrupted = wait_until(keep_busy, "an open transaction")
    nodes.kill(victim)
    # The connector fails the job whenever it tries an address of its service URL that is down.
    nodes.start_broker(victim)
    traffic.run_until(traffic.sent.total() + 2 * WINDOW)
    traffic.run_until(traffic.sent.total(), window=0)
    # A word that was counted twice would leave one more result, so wait for the last checkpoint and read everything.
    wait_until(lambda: open_transactions(nodes) == 0, "the end of all transactions")
    stored = nodes.geminga("consume", "counts", "--no-follow", "--http", nodes.http_url(nodes.names("broker")[0]))
    assert sorted(stored.splitlines()) == sorted(traffic.results), "the topic holds other results than the expected ones"
    print(f"figure: Flink: {len(traffic.results)} results, each once; a broker was killed with {interrupted} transactions open")


@pytest.mark.long
def test_flink(binary: str, etcd: str, tmp_path: Path) -> None:
    tools.require("javac", "mvn")
    classpath = build(tmp_path)
    with two_brokers(binary, etcd, tmp_path, ["words", "counts"]) as nodes:
        nodes.spawn("flink", *JAVA, *OPTIONS, "-cp", classpath, "RunningCount", service_url(nodes))
        logger = pulsar.FileLogger(pulsar.LoggerLevel.Warn, str(tmp_path / "client.log"))
        with closing(pulsar.Client(service_url(nodes), logger=logger)) as client:
            check(Traffic(client, nodes), nodes)
