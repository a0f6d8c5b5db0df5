"""Measures the cost of transactions on a standalone server, and prints a table of targets and results.

Use `dist` builds on an idle machine. A missed target does not fail the script.

  --pulsar    transactions per CPU-second of the server, beside a running Pulsar with its transaction coordinator on. Each
              transaction acknowledges one message and publishes one of 1 KiB, with deduplication on.
  --baseline  messages published and consumed without transactions per CPU-second, beside another Geminga binary
"""

import argparse
import os
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from clients.java_program import TIMEOUT_S, JavaProgram
from harness.processes import scratch
from harness.rest import Admin

from .elastic import Row, at_most, log, print_table
from .features import TOPIC, WORKLOADS, Benchmark

Measurement = Callable[[], float]


def cpu_seconds(pid: int) -> float:
    return time.clock_gettime(~pid << 3 | 2)  # the id that clock_getcpuclockid(3) returns


def alternate(rounds: int, ours: Measurement, theirs: Measurement) -> tuple[float, str]:
    """Measures in pairs whose order alternates. Returns the median ratio and a description."""
    results: dict[Measurement, list[float]] = {ours: [], theirs: []}
    for number in range(rounds):
        for measure in (ours, theirs) if number % 2 else (theirs, ours):
            results[measure].append(measure())
        log(f"round {number + 1}: {results[ours][-1]:.0f} against {results[theirs][-1]:.0f} per CPU-second")
    ratios = [one / other for one, other in zip(results[ours], results[theirs], strict=True)]
    medians = " against ".join(f"{statistics.median(values):.0f}" for values in results.values())
    return statistics.median(ratios), f"{medians} per CPU-second; ratios from {min(ratios):.3f} to {max(ratios):.3f}"


def servers_of(binary: str, directory: Path) -> Benchmark:
    return Benchmark(argparse.Namespace(binary=binary, timeout=TIMEOUT_S), directory)


def transactions(args: argparse.Namespace, directory: Path) -> Row:
    namespace = f"public/benchmark-{os.getpid()}"

    def load(url: str, http: str) -> JavaProgram:
        Admin(http)("PUT", f"namespaces/{namespace}", {"deduplicationEnabled": True})
        return JavaProgram(args.java, "transactions.Load", url, namespace, str(args.concurrency))

    def measure(name: str, program: JavaProgram, pid: int) -> float:
        before = cpu_seconds(pid)
        commits = int(program.ask(str(args.seconds)))
        log(f"{name}: {commits / args.seconds:.0f} transactions per second")
        return commits / (cpu_seconds(pid) - before)

    url, http, pid = args.pulsar
    with (
        servers_of(args.binary, directory).server() as server,
        load(server.url, server.http) as ours,
        load(url, http) as theirs,
    ):
        theirs.ask(str(args.warmup))
        ours.ask(str(args.seconds))
        pair = partial(measure, "Geminga", ours, server.process.pid), partial(measure, "Pulsar", theirs, int(pid))
        ratio, notes = alternate(args.rounds, *pair)
    return Row("Transactions per CPU-second, relative to Pulsar", f"{ratio:.2f}×", "≥ 3×", ratio >= 3, notes)


def plain_rate(args: argparse.Namespace, servers: Benchmark, options: str) -> float:
    """Uses a new server, and the same load generator for both binaries. The first pass warms the server up."""
    with servers.server() as server:
        for messages in (max(1, args.messages // 10), args.messages):
            flags = ["--url", server.url, "--topic", TOPIC, "--messages", str(messages), "--json"]
            consume = [args.binary, "perf", "consume", *flags, "--subscription", "sub"]
            produce = [args.binary, "perf", "produce", *flags, "--rate", "0", *options.split()]
            before = cpu_seconds(server.process.pid)
            with subprocess.Popen(consume, stdout=subprocess.DEVNULL) as consumer:
                try:
                    subprocess.run(produce, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)
                    assert consumer.wait(TIMEOUT_S) == 0, "the consumer failed"
                finally:
                    consumer.kill()
        return args.messages / (cpu_seconds(server.process.pid) - before)


def plain(args: argparse.Namespace, directory: Path) -> Iterator[Row]:
    for name, options in WORKLOADS.items():
        pair = (partial(plain_rate, args, servers_of(binary, directory), options) for binary in (args.binary, args.baseline))
        ratio, notes = alternate(args.rounds, *pair)
        yield at_most(f"Loss without transactions, {name}", 100 * (1 - ratio), 2, " %", notes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--pulsar", nargs=3, metavar=("URL", "HTTP", "PID"), help="a standalone Pulsar; it keeps a new namespace")
    parser.add_argument("--java", metavar="CLASSPATH", help="the class path of tests/clients/java, for --pulsar")
    parser.add_argument("--baseline", type=os.path.abspath, metavar="BINARY")
    for name, default, text in (
        ("--rounds", 5, "pairs of measurements"),
        ("--seconds", 8, "length of one measurement of transactions"),
        ("--warmup", 90, "seconds of transactions on Pulsar before the first measurement"),
        ("--concurrency", 64, "transactions at a time"),
        ("--messages", 1_000_000, "messages in one measurement without transactions"),
    ):
        parser.add_argument(name, type=int, default=default, help=f"{text} (default {default})")
    args = parser.parse_args()
    if bool(args.pulsar) != bool(args.java) or not (args.pulsar or args.baseline):
        parser.error("pass --pulsar with --java, or --baseline, or all three")
    with scratch("geminga-transactions-benchmark.") as directory:
        rows = [transactions(args, directory)] if args.pulsar else []
        rows += plain(args, directory) if args.baseline else []
    print_table(rows)


if __name__ == "__main__":
    main()
