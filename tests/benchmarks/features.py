"""Measures deduplication, compaction, delayed delivery and scrubbing on a standalone server, and prints targets and results.

Use a `dist` build on an idle machine; Go is needed. A missed target does not fail the script; a wrong result does.
docs/internals/benchmarks.md has the method.

  deduplication  messages per CPU-second of the server, with deduplication on and off
  compaction     memory and time for compacting many distinct keys
  delayed        memory, time to the first delivery after a restart, and lateness, with many delayed messages
  scrubbing      the publishers' p99 while a late pass runs at its highest rate
"""

import argparse
import contextlib
import json
import os
import re
import select
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness import tools
from harness.rest import metric
from harness.server import Server

from .elastic import Row, at_most, log, print_table

TOPIC = "persistent://public/default/benchmark"
TOPIC_PATH = TOPIC.replace("://", "/")
MB = 1e6
SCRUB_ROUND_S = 5
WORKLOADS = {"1 KiB, batched": "--size 1024 --max-pending 10000", "100 B, unbatched": "--size 100 --no-batch"}


def call(server: Server, method: str, path: str, body: Any = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{server.http}/admin/v2/{path}", data, {"Content-Type": "application/json"}, method=method)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.loads(response.read() or "null")


def produce(server: Server, options: str) -> Any:
    command = [server.binary, "perf", "produce", "--url", server.url, "--topic", TOPIC, "--json", *options.split()]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


def cpu_seconds(server: Server) -> float:
    # This is the id that clock_getcpuclockid(3) returns. /proc counts in steps of 10 ms, too coarse for a cost of a few percent.
    return time.clock_gettime(~server.process.pid << 3 | 2)


def memory(server: Server, field: str = "VmRSS") -> float:
    """Returns the resident set, or with `VmHWM` its peak, in MB."""
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return int(re.findall(rf"{field}:\s*(\d+) kB", status)[0]) * 1024 / MB


def stats(server: Server) -> dict[str, Any]:
    return call(server, "GET", f"{TOPIC_PATH}/stats")


class Benchmark:
    def __init__(self, args: argparse.Namespace, directory: Path) -> None:
        self.args, self.directory = args, directory

    @contextlib.contextmanager
    def server(self, subscription: bool = True) -> Iterator[Server]:
        """Runs a new server with default settings. The subscription `sub` keeps the topic's messages."""
        data = self.directory / "data"
        server = Server(self.args.binary, str(data)).start(self.args.timeout)
        try:
            call(server, "PUT", TOPIC_PATH)
            if subscription:
                call(server, "PUT", f"{TOPIC_PATH}/subscription/sub")
            yield server
        finally:
            server.kill()
            shutil.rmtree(data)

    def load_command(self, server: Server, mode: str, count: int) -> list[str]:
        options = f"-url {server.url} -topic {TOPIC} -count {count} -batch {self.args.batch} -rate {self.args.due_rate}"
        return [str(tools.go_program("features")), *options.split(), mode]

    def load(self, server: Server, mode: str, count: int) -> Any:
        log(f"{mode}: {count}")
        return json.loads(subprocess.check_output(self.load_command(server, mode, count), timeout=self.args.timeout) or "null")

    def messages_per_cpu_second(self, enabled: bool, options: str) -> float:
        """Starts a new server for each measurement, so that none pays for another's background work."""
        with self.server(subscription=False) as server:
            call(server, "POST", "namespaces/public/default/deduplication", enabled)
            for messages in (max(1, self.args.messages // 10), self.args.messages):
                before = cpu_seconds(server)
                produce(server, f"--rate 0 {options} --messages {messages}")
                used = cpu_seconds(server) - before
            topic = stats(server)
            assert topic["deduplicationStatus"] == ("Enabled" if enabled else "Disabled"), topic["deduplicationStatus"]
            assert topic["msgInCounter"] > self.args.messages, f"only {topic['msgInCounter']} messages were stored"
            return self.args.messages / used

    def deduplication(self) -> Iterator[Row]:
        for name, options in WORKLOADS.items():
            rounds = []
            for number in range(self.args.rounds):
                order = (True, False) if number % 2 else (False, True)
                rounds.append({enabled: self.messages_per_cpu_second(enabled, options) for enabled in order})
            costs = [100 * (1 - one[True] / one[False]) for one in rounds]
            off, on = (statistics.median(one[enabled] for one in rounds) for enabled in (False, True))
            notes = f"{off:.0f} off and {on:.0f} on, per CPU-second; rounds from {min(costs):.1f} to {max(costs):.1f} %"
            yield at_most(f"Cost of deduplication, {name}", statistics.median(costs), 5, " %", notes)

    def compaction(self) -> Iterator[Row]:
        with self.server() as server:
            self.load(server, "keys", self.args.keys)
            # Memory that publishing has left in the allocator would hide the growth.
            server.stop(self.args.timeout)
            server.start(self.args.timeout)
            stats(server)
            Path(f"/proc/{server.process.pid}/clear_refs").write_text("5")
            before, begun = memory(server), time.monotonic()
            call(server, "PUT", f"{TOPIC_PATH}/compaction")
            while (status := call(server, "GET", f"{TOPIC_PATH}/compaction"))["status"] == "RUNNING":
                assert time.monotonic() - begun < self.args.timeout, "the compaction has not ended"
                time.sleep(0.1)
            assert status["status"] == "SUCCESS", status
            seconds, peak = time.monotonic() - begun, memory(server, "VmHWM")
            kept = self.load(server, "compacted", self.args.keys)["kept"]
        notes = f"{seconds:.1f} s; from {before:.0f} to {peak:.0f} MB; {kept} messages kept and checked"
        yield at_most(f"Peak memory growth while compacting {self.args.keys} keys", peak - before, 256, " MB", notes)

    def plain_backlog_memory(self) -> tuple[float, float]:
        """Returns the memory with a backlog of plain messages, before and after a restart."""
        with self.server() as server:
            self.load(server, "plain", self.args.delayed)
            published = memory(server)
            server.kill()
            server.start(self.args.timeout)
            stats(server)
            return published, memory(server)

    def delayed(self) -> Iterator[Row]:
        plain = self.plain_backlog_memory()
        log(f"delayed: {self.args.delayed}")
        with self.server() as server, DelayedLoad(self.load_command(server, "delayed", self.args.delayed)) as load:
            load.ask(None, self.args.timeout)
            yield from self.delayed_state(server, load, "after publishing", plain[0])
            load.ask("disconnect", self.args.timeout)
            server.kill()
            # Some messages fall due meanwhile.
            time.sleep(1)
            begun = time.time()
            server.start(self.args.timeout)
            seconds = load.ask("reconnect", self.args.timeout)["arrived_ms"] / 1000 - begun
            notes = f"the server was ready after {server.starts[-1]:.2f} s"
            yield at_most("Start after kill -9 until a due message arrives", seconds, 2, " s", notes)
            yield from self.delayed_state(server, load, "after the restart", plain[1])

    def delayed_state(self, server: Server, load: "DelayedLoad", when: str, plain: float) -> Iterator[Row]:
        late = load.ask(f"measure {self.args.seconds}", self.args.timeout)
        resident, waiting = memory(server), stats(server)["subscriptions"]["sub"]["msgDelayed"]
        notes = f"{resident:.0f} MB with {waiting} still delayed, {plain:.0f} MB with a plain backlog"
        yield at_most(f"Memory for {self.args.delayed} delayed messages, {when}", resident - plain, 50, " MB", notes)
        notes = "{messages} messages, {missing} missing; least {min_ms} ms, median {p50_ms} ms, most {max_ms} ms".format(**late)
        yield at_most(f"Lateness {when}, p99", late["p99_ms"] / 1000, 1, " s", notes)
        assert late["missing"] == 0, f"{late['missing']} due messages have not arrived"

    def latency_on_day(self, server: Server, day: int) -> tuple[float, float]:
        """Restarts the server with its wall clock that far ahead. Returns the p99 in ms, and the scrubbed MB per second."""
        server.stop(self.args.timeout)
        for segment in Path(server.data_dir).rglob("*.seg"):
            with segment.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        library = tools.output("faketime", "-f", "+0", "printenv", "LD_PRELOAD").strip()
        server.environment |= {"LD_PRELOAD": library, "FAKETIME": f"+{day}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        server.start(self.args.timeout)
        begun = time.monotonic()
        report = produce(server, f"--rate 1000 --no-batch --warmup 1 --duration {SCRUB_ROUND_S}")
        scrubbed = sum(metric(server.http, "geminga_bookie_scrubbed_bytes_total"))
        return report["latency_ms"]["p99"], scrubbed / MB / (time.monotonic() - begun)

    def scrubbing(self) -> Iterator[Row]:
        """A pass begins on day 15. It has nothing to do on that day, and is late on day 30."""
        tools.require("faketime")
        rounds = []
        with self.server() as server:
            produce(server, f"--rate 0 --size 64K --messages {self.args.rounds * (SCRUB_ROUND_S + 3) * 256}")
            self.latency_on_day(server, 15)
            for number in range(self.args.rounds):
                rounds.append({day: self.latency_on_day(server, day) for day in ((15, 30) if number % 2 else (30, 15))})
        costs = [100 * (one[30][0] / one[15][0] - 1) for one in rounds]
        idle, late = (statistics.median(one[day][0] for one in rounds) for day in (15, 30))
        rate = min(one[30][1] for one in rounds)
        assert rate > 10 > 2 * max(one[15][1] for one in rounds), rounds
        notes = f"{idle:.2f} ms, and {late:.2f} ms at {rate:.0f} MB/s; rounds from {min(costs):.0f} to {max(costs):.0f} %"
        yield at_most("Rise of the p99 while scrubbing", statistics.median(costs), 10, " %", notes)


class DelayedLoad:
    """A running `features delayed` of tests/clients/go."""

    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> "DelayedLoad":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()

    def ask(self, command: str | None, timeout: float) -> dict[str, Any]:
        assert self.process.stdout
        if command:
            print(command, file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], timeout)[0], f"the load generator did not answer in {timeout} s"
        line = self.process.stdout.readline()
        assert line, "the load generator has exited"
        return json.loads(line)


PARTS = {
    "deduplication": Benchmark.deduplication,
    "compaction": Benchmark.compaction,
    "delayed": Benchmark.delayed,
    "scrubbing": Benchmark.scrubbing,
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    for name, default, text in (
        ("--rounds", 5, "pairs of measurements for scrubbing and each deduplication workload"),
        ("--messages", 1_000_000, "messages in one deduplication measurement"),
        ("--keys", 5_000_000, "distinct keys to compact"),
        ("--batch", 100, "messages per batch of those keys; 1 for no batches"),
        ("--delayed", 5_000_000, "delayed messages"),
        ("--due-rate", 3000, "delayed messages that fall due per second"),
        ("--seconds", 20, "length of each lateness measurement"),
        ("--timeout", 600, "seconds for any one step"),
    ):
        parser.add_argument(name, type=int, default=default, help=f"{text} (default {default})")
    args = parser.parse_args()
    if "delayed" in args.parts and args.delayed < args.due_rate * (2 * args.seconds + 10):
        parser.error("all delayed messages would fall due before the measurements end; lower --due-rate or --seconds")
    return args


def main() -> None:
    args = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    directory = Path(tempfile.mkdtemp(prefix="geminga-features."))
    log(f"data and logs: {directory}")
    rows, failed = [], False
    for part in args.parts:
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
    if not failed:
        shutil.rmtree(directory)
    sys.exit(int(failed))


if __name__ == "__main__":
    main()
