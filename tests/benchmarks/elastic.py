"""Measures balancing, failover and the cost of topics, and prints a table of targets and results.

Each part starts a new cluster of one etcd member and three bookies, with default settings. Use a `dist` build on an idle
machine. A missed target does not fail the script; a part that cannot be measured does.
docs/internals/benchmarks.md has the method.

  share     share of the topics on the busier of two brokers, and on a third one after it joins
  steady    bundle moves on three brokers under steady load
  kill      publish gap after kill -9 of a broker; freeze: after SIGSTOP; stop: at SIGTERM; move: at a planned move
  failover  time from kill -9 until very many topics serve again, and the CPU time of each server meanwhile
  zone      the same when a bookie is killed together with the broker
  create    topics created per second
  memory    memory per loaded topic, and the size of /metrics
"""

import argparse
import contextlib
import functools
import json
import math
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from harness import tools
from harness.cluster import Cluster
from harness.names import NAMESPACE
from harness.rest import request

from . import bulk_client, machine

GAPS = {
    "kill": ("after kill -9 of a broker", 3),
    "freeze": ("after SIGSTOP of a broker", 5),
    "stop": ("at SIGTERM", 0.3),
    "move": ("at a planned move", 0.3),
}
# The nodes that are killed, and the target in seconds.
FAILOVERS = {"failover": (["broker-0"], 5), "zone": (["bookie-0", "broker-0"], 10)}
# With its defaults, the client notices a silent broker only after 60 to 90 s, and its backoff then exceeds the lease.
FREEZE_CLIENT = ["-keep-alive", "1s", "-max-backoff", "1s"]


@dataclass
class Row:
    what: str
    measured: str
    target: str
    met: bool
    notes: str


def at_most(what: str, value: float, limit: float, unit: str, notes: str) -> Row:
    return Row(what, f"{value:.3g}{unit}", f"≤ {limit:g}{unit}", value <= limit, notes)


def at_least(what: str, value: float, limit: float, unit: str, notes: str) -> Row:
    return Row(what, f"{value:.0f}{unit}", f"≥ {limit:g}{unit}", value >= limit, notes)


def print_table(rows: list[Row]) -> None:
    print("| | Measured | Target | Met | Notes |\n|---|---|---|---|---|")
    for row in rows:
        print(f"| {row.what} | {row.measured} | {row.target} | {'yes' if row.met else '**no**'} | {row.notes} |")


def log(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}", file=sys.stderr, flush=True)


def percentile(values: list[float], fraction: float) -> float:
    return sorted(values)[math.ceil(fraction * len(values)) - 1]


def topic_names(count: int, prefix: str = "topic") -> list[str]:
    return [f"{NAMESPACE}/{prefix}-{number}" for number in range(count)]


def resident_bytes(nodes: Cluster, name: str) -> int:
    return int(Path(f"/proc/{nodes.running[name].pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def scrape(nodes: Cluster, broker: str) -> tuple[int, int]:
    """Returns the number of loaded topics of the default namespace, and the size of /metrics."""
    status, text = request(nodes.http_url(broker), "GET", "/metrics/")
    assert status == 200, f"/metrics of {broker}: {status}"
    counts = re.findall(rf'^pulsar_topics_count{{.*namespace="{NAMESPACE}".*}} (\d+)', text, re.MULTILINE)
    return sum(map(int, counts)), len(text.encode())


class SteadyLoad:
    """A running tests/clients/go/steady."""

    def __init__(self, process: subprocess.Popen[str], timeout: float) -> None:
        self.process, self.timeout = process, timeout

    @classmethod
    @contextlib.contextmanager
    def started(cls, program: str | Path, flags: list[str], topics: list[str], timeout: float) -> Iterator["SteadyLoad"]:
        command = [str(program), *flags, *(f"persistent://{topic}" for topic in topics)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                load = cls(process, timeout)
                load.read_line()
                yield load
            finally:
                process.kill()

    def read_line(self) -> str:
        assert self.process.stdout
        assert select.select([self.process.stdout], [], [], self.timeout)[0], f"a topic did not serve within {self.timeout} s"
        line = self.process.stdout.readline()
        assert line, "the load generator has exited"
        return line

    def measure(self) -> tuple[list[float], int]:
        """Waits until all topics serve. Returns their longest gaps since the last call, and how many changed their ledger."""
        print(file=self.process.stdin, flush=True)
        topics = json.loads(self.read_line())
        return [topic["gap"] for topic in topics], sum(topic["new_ledgers"] > 0 for topic in topics)


class Benchmark:
    def __init__(self, args: argparse.Namespace, directory: Path) -> None:
        self.args, self.directory = args, directory

    @contextlib.contextmanager
    def cluster(self, part: str, brokers: int) -> Iterator[Cluster]:
        with Cluster(self.args.binary, self.directory / part, self.args.etcd) as nodes:
            nodes.start(brokers=0)
            for number in range(brokers):
                self.start_broker(nodes, f"broker-{number}")
            try:
                yield nodes
            finally:
                if self.args.hold:
                    input(f"{part}: the cluster is still running. Press Enter to stop it.\n")

    def start_broker(self, nodes: Cluster, name: str) -> None:
        nodes.start_broker(name)
        log(f"{name} is ready: pid {nodes.running[name].pid}, {nodes.http_url(name)}")

    def steady_load(self, url: str, *flags: str) -> contextlib.AbstractContextManager[SteadyLoad]:
        options = ["-url", url, "-interval", f"{self.args.interval_ms}ms", *flags]
        return SteadyLoad.started(tools.go_program("steady"), options, topic_names(self.args.topics), self.args.timeout)

    def owners(self, nodes: Cluster, asked: str = "broker-0") -> list[str]:
        """Looks up the owner of each steady topic."""
        return [nodes.owner(topic.rsplit("/", 1)[1], asked) for topic in topic_names(self.args.topics)]

    def share(self) -> Iterator[Row]:
        topics, wait = self.args.topics, self.args.join_seconds
        with self.cluster("share", brokers=2) as nodes, self.steady_load(nodes.service_url("broker-0")) as load:
            time.sleep(self.args.warm_up)
            load.measure()
            owners = Counter(self.owners(nodes))
            what = f"Share of {topics} topics on the busier of two brokers"
            yield at_most(what, 100 * max(owners.values()) / topics, 65, " %", f"topics per broker: {sorted(owners.values())}")
            self.start_broker(nodes, "broker-2")
            time.sleep(wait)
            owners = Counter(self.owners(nodes))
            notes = f"topics per broker: {sorted(owners.values())}; longest publish gap {max(load.measure()[0]):.2f} s"
            yield at_least(
                f"Share on a third broker {wait:g} s after it joins", 100 * owners["broker-2"] / topics, 20, " %", notes
            )

    def steady(self) -> Iterator[Row]:
        with self.cluster("steady", brokers=3) as nodes, self.steady_load(nodes.service_url("broker-0")) as load:

            def assignments() -> set[tuple[str, str]]:
                return {(bundle, broker) for broker in nodes.names("broker") for bundle in nodes.owned_bundles(broker)}

            time.sleep(self.args.join_seconds)
            load.measure()
            moves, before, end = 0, assignments(), time.monotonic() + self.args.steady_seconds
            assert before, "no broker reports a bundle"
            while time.monotonic() < end:
                time.sleep(1)
                after = assignments()
                moves, before = moves + len(after - before), after
            # A bundle that leaves and returns between two polls still shows in the receipts.
            reopened = load.measure()[1]
            what = f"Bundle moves and splits in {self.args.steady_seconds:g} s of steady load"
            notes = f"{len(before)} bundles; {reopened} topics changed their ledger"
            yield Row(what, str(moves), "0", moves == reopened == 0, notes)

    def gap(self, event: str) -> Iterator[Row]:
        with self.cluster(event, brokers=2) as nodes:
            (victim, _), *_ = Counter(self.owners(nodes)).most_common()
            (survivor,) = set(nodes.names("broker")) - {victim}
            with self.steady_load(nodes.service_url(survivor), *(FREEZE_CLIENT if event == "freeze" else [])) as load:
                time.sleep(self.args.warm_up / 2)
                owners = self.owners(nodes, survivor)
                load.measure()
                time.sleep(self.args.warm_up / 2)
                baseline, _ = load.measure()
                log(f"{event}: {victim}")
                stayed = []
                if event == "kill":
                    nodes.kill(victim)
                elif event == "freeze":
                    nodes.running[victim].send_signal(signal.SIGSTOP)
                elif event == "stop":
                    nodes.terminate(victim)
                else:
                    for bundle in nodes.owned_bundles(victim):
                        nodes.move(bundle, victim, survivor)
                        stayed += [bundle] if bundle in nodes.owned_bundles(victim) else []
                time.sleep(1)
                gaps, _ = load.measure()
                affected = sum(old != new for old, new in zip(owners, self.owners(nodes, survivor), strict=True))
                assert affected, "no topic changed its owner"
                notes = f"{affected} of {len(gaps)} topics affected; longest {max(gaps):.2f} s"
                notes += f"; p99 before the event {percentile(baseline, 0.99):.2f} s"
                row = at_most(f"Publish gap {GAPS[event][0]}, p99", percentile(gaps, 0.99), GAPS[event][1], " s", notes)
                if stayed:
                    row.met, row.notes = False, f"{notes}; {len(stayed)} bundles did not move"
                yield row

    def client(self, url: str, *flags: str, concurrency: int = 0) -> contextlib.AbstractContextManager[bulk_client.Client]:
        return bulk_client.started(url, concurrency or self.args.concurrency, self.args.timeout, *flags)

    def make_room(self, nodes: Cluster, topics: int) -> None:
        """Recreates the namespace with the bundles that splits would reach. A split unloads topics that have no client."""
        url, path = nodes.http_url("broker-0"), f"/admin/v2/namespaces/{NAMESPACE}"
        bundles = max(4, 2 ** math.ceil(math.log2(topics / 850)))
        for method, body in (("DELETE", None), ("PUT", json.dumps({"bundles": {"numBundles": bundles}}))):
            status, answer = request(url, method, path, body)
            assert status == 204, f"{method} {path}: {status} {answer}"

    def failover(self, part: str) -> Iterator[Row]:
        victims, target = FAILOVERS[part]
        topics = topic_names(self.args.failover_topics)
        with self.cluster(part, brokers=1) as nodes, self.client(nodes.service_url("broker-0")) as first_client:
            self.make_room(nodes, len(topics))
            first_client.run(topics)
            # The second broker starts late, so that the first still has all topics when it is killed.
            self.start_broker(nodes, "broker-1")
            time.sleep(min(3, self.args.warm_up))
            affected, _ = scrape(nodes, "broker-0")
            with self.client(nodes.service_url("broker-1"), concurrency=self.args.failover_concurrency) as client:
                log(f"kill: {victims}")
                survivors = sorted(set(nodes.running) - set(victims))
                before = {name: machine.cpu_seconds(nodes.pid(name)) for name in survivors}
                killed = time.monotonic()
                for victim in victims:
                    nodes.kill(victim)
                run = client.run(topics)
                seconds = time.monotonic() - killed
                cpu = ", ".join(f"{name} {machine.cpu_seconds(nodes.pid(name)) - used:.2f} s" for name, used in before.items())
            notes = f"{affected} were on the killed broker; server CPU: {cpu}; {client.notes(run)}"
            what = f"kill -9 of {' and '.join(victims)} until all of {len(topics)} topics serve again"
            yield at_most(what, seconds, target, " s", notes)

    def create(self) -> Iterator[Row]:
        count = self.args.create_topics
        with (
            self.cluster("create", brokers=1) as nodes,
            self.client(nodes.service_url("broker-0")) as producers,
            self.client(nodes.http_url("broker-0")) as rest,
        ):
            for how, client, prefix in (
                ("by producers, including the first receipt", producers, "topic"),
                ("over REST", rest, "rest"),
            ):
                run = client.run(topic_names(count, prefix))
                yield at_least(
                    f"Topics created per second {how}", count / run.seconds, 1000, "", f"{count} topics, {client.notes(run)}"
                )

    def memory(self) -> Iterator[Row]:
        count = self.args.memory_topics
        with self.cluster("memory", brokers=0) as nodes:
            nodes.settings["GEMINGA_BROKER_SERVICE_METRICS_LEVEL"] = "namespace"
            level = 'metrics_level = "namespace"'
            try:
                self.start_broker(nodes, "broker-0")
            except RuntimeError as error:
                if "metrics_level" not in str(error).lower():
                    raise
                nodes.settings, level = {}, "this release has no metrics_level"
                self.start_broker(nodes, "broker-0")
            self.make_room(nodes, count)
            before = {name: resident_bytes(nodes, name) for name in ("broker-0", "bookie-0")}
            with self.client(nodes.service_url("broker-0"), "-close") as client:
                seconds = client.run(topic_names(count)).seconds
                time.sleep(self.args.warm_up)
                broker, bookie = ((resident_bytes(nodes, name) - size) / count / 1000 for name, size in before.items())
            begun = time.monotonic()
            loaded, size = scrape(nodes, "broker-0")
            assert loaded == count, f"{loaded} of {count} topics are loaded"
            notes = f"{bookie:.1f} KB on each bookie; loaded in {seconds:.0f} s"
            yield at_most(f"Broker memory per topic, with {count} loaded", broker, 12, " KB", notes)
            yield at_most(
                "Size of `/metrics` with these topics", size / 1e6, 5, " MB", f"{level}; {time.monotonic() - begun:.1f} s"
            )


PARTS: dict[str, Callable[[Benchmark], Iterator[Row]]] = {
    "share": Benchmark.share,
    **{event: functools.partial(Benchmark.gap, event=event) for event in GAPS},
    **{part: functools.partial(Benchmark.failover, part=part) for part in FAILOVERS},
    "create": Benchmark.create,
    "steady": Benchmark.steady,
    "memory": Benchmark.memory,
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "tests/bench elastic", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help="default: all")
    parser.add_argument("--etcd", help="the etcd binary; default: etcd 3.6 from tests/etcd")
    for flag, default, text in [
        ("--topics", 200, "topics under steady load"),
        ("--interval-ms", 100, "time between two messages of such a topic; a gap includes up to one interval"),
        ("--warm-up", 10, "seconds between starting a load and measuring"),
        ("--join-seconds", 60, "time for the balancer after a broker joins, and before the steady part"),
        ("--steady-seconds", 300, "length of the steady part"),
        ("--failover-topics", 10_000, "topics in the failover and zone parts"),
        ("--failover-concurrency", 1000, "topics that reconnect at a time"),
        ("--create-topics", 10_000, "topics in each half of the create part"),
        ("--memory-topics", 100_000, "topics in the memory part"),
        ("--concurrency", 64, "topics that are created at a time"),
        ("--timeout", 900, "seconds to wait for all topics to serve"),
    ]:
        parser.add_argument(flag, type=int, default=default, metavar="N", help=f"{text} (default {default})")
    parser.add_argument("--keep", action="store_true", help="keep data and logs; they are always kept after a failure")
    parser.add_argument("--hold", action="store_true", help="wait for Enter before stopping each cluster")
    args = parser.parse_args()
    return args


def main() -> None:
    args = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    directory = Path(tempfile.mkdtemp(prefix="geminga-elastic."))
    log(f"data and logs: {directory}")
    rows, failed = [], False
    for part in dict.fromkeys(args.parts):
        log(f"part {part}")
        try:
            for row in PARTS[part](Benchmark(args, directory)):
                log(f"{row.what}: {row.measured} ({row.notes})")
                rows.append(row)
        except Exception as error:
            traceback.print_exc()
            rows.append(Row(f"Part `{part}`", "failed", "", False, repr(error)[:200]))
            failed = True
    print_table(rows)
    if not (args.keep or failed):
        shutil.rmtree(directory)
    sys.exit(int(failed))


if __name__ == "__main__":
    main()
