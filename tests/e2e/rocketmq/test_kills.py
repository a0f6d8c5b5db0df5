"""Ten kills under the load of the official Java clients for gRPC and Remoting, which send all four message types."""

import subprocess
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.apache_rocketmq import SHORT_RUN_OPTIONS
from benchmarks.rocketmq_admin import GemingaAdmin
from benchmarks.rocketmq_client import REMOTING_VERSIONS, program
from harness.cluster import BROKERS, Cluster
from harness.names import unique
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

from .clients import Client, bodies
from .servers import Target, cluster_admin

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.parametrize("client", ["gRPC", REMOTING_VERSIONS[0]])]
KINDS = ["NORMAL", "FIFO", "DELAY", "TRANSACTION"]
KILLS = 10
# This many messages of each type are acknowledged and received between two kills.
STEP = 40


class History:
    """The events that KillLoad.java prints. A message is a sender and a number."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process, self.stopped = process, threading.Event()
        self.events: dict[tuple[str, str], list[tuple[int, int]]] = defaultdict(list)
        threading.Thread(target=self.collect, daemon=True).start()

    def collect(self) -> None:
        for line in self.process.stdout or ():
            match line.split():
                case [event, kind, sender, number] if kind in KINDS:
                    self.events[event, kind].append((int(sender), int(number)))
                case ["stopped"]:
                    self.stopped.set()

    def await_progress(self) -> None:
        targets = {
            (event, kind): len(self.events[event, kind]) + STEP for event in ("acknowledged", "received") for kind in KINDS
        }
        self.await_none(lambda: [key for key, target in targets.items() if len(self.events[key]) < target], "no progress")

    def missing(self) -> list[tuple[str, int, int]]:
        sets = {kind: set(self.events["acknowledged", kind]) - set(self.events["received", kind]) for kind in KINDS}
        return [(kind, *message) for kind in KINDS for message in sorted(sets[kind])]

    def await_none(self, remaining: Callable[[], object], problem: str) -> None:
        try:
            wait_until(lambda: not remaining(), "the load goes on", 2 * TIMEOUT_S)
        except AssertionError:
            pytest.fail(f"{problem}: {remaining()}")

    def finish(self) -> None:
        print(file=self.process.stdin)
        assert self.stopped.wait(TIMEOUT_S)
        assert not self.events["early", "DELAY"]
        self.await_none(self.missing, "lost")
        assert set(self.events["received", "TRANSACTION"]) == set(self.events["acknowledged", "TRANSACTION"])
        # A message may be repeated, but none may arrive before all earlier ones of its sender.
        expected: Counter[int] = Counter()
        for sender, number in self.events["received", "FIFO"]:
            assert number <= expected[sender], f"message {number} of sender {sender} arrived before {expected[sender]}"
            expected[sender] = max(expected[sender], number + 1)


def run(target: Target, home: Path, client: str, kill: Callable[[int, History], None]) -> None:
    prefix = unique("kills")
    for kind in KINDS:
        topic = target.admin.topic(f"{prefix}-{kind}", kind, queues=3)
        target.admin.group(topic, topic, fifo=kind == "FIFO", attempts=100)
    target.admin.group("audit", f"{prefix}-TRANSACTION")
    with program(home, SHORT_RUN_OPTIONS, "KillLoad", ";".join(target.addresses), prefix, client=client) as process:
        history = History(process)
        for number in range(KILLS):
            history.await_progress()
            kill(number, history)
        history.await_progress()
        history.finish()
        # This group has no redeliveries, so it shows that each committed message is stored exactly once.
        committed = [b"TRANSACTION %d %d" % message for message in history.events["acknowledged", "TRANSACTION"]]
        with Client(target.addresses[0]) as auditor:
            audit = auditor.consumer(f"{prefix}-TRANSACTION", "audit")
            assert Counter(bodies(audit.consume(len(committed)) + audit.poll(wait_s=5))) == Counter(committed)
    total = sum(len(history.events["acknowledged", kind]) for kind in KINDS)
    halves = f"{len(committed)} half messages committed and {len(history.events['rolled-back', 'TRANSACTION'])} rolled back"
    setup = f"{KILLS} kills with client {client} and {len(target.addresses)} broker(s)"
    print(f"figure: {setup}: {total} messages acknowledged, none lost; {halves}")


def test_standalone(server: Server, tmp_path: Path, client: str) -> None:
    run(Target([server.address], GemingaAdmin(server.rest)), tmp_path, client, lambda *_: server.restart())


def test_cluster(cluster: Cluster, tmp_path: Path, client: str) -> None:
    def kill(number: int, history: History) -> None:
        """After one kill in three the broker restarts at once, and otherwise when the other one has taken over."""
        cluster.spread_bundles()
        history.await_progress()
        cluster.kill(BROKERS[number % 2])
        if number % 3 != 1:
            history.await_progress()
        cluster.start_broker(BROKERS[number % 2])

    run(Target(cluster.addresses, cluster_admin(cluster)), tmp_path, client, kill)
