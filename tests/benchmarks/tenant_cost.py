"""Measures what one tenant's requests cost a standalone server and another tenant, and prints targets and results.

Use a release build on an idle machine. A missed target does not fail the script. docs/internals/benchmarks.md has the method.

  requests   CPU time and memory of single costly requests
  neighbour  another tenant's publishes and registrations, while those requests are repeated
  growth     the cost of one more ACL, subject or binding, at ten times their number
"""

import argparse
import os
import statistics
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from e2e.registry import shapes
from harness.server import PLAIN_PORTS, Server

from . import costly_requests
from .costly_requests import Send
from .elastic import Row, at_most, log, print_table
from .machine import cpu_seconds, proc_megabytes
from .tenant_isolation import Target

PUBLISH_RATE = 1000
REGISTRATION_PAUSE_S = 0.05


def request_cost(server: Server, send: Send) -> tuple[float, float]:
    """Returns the CPU seconds, and the megabytes by which the peak memory rises above ten times the body."""
    pid = server.process.pid
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    memory = proc_megabytes(f"{pid}/status", "VmHWM")
    cpu = cpu_seconds(pid)
    body_bytes = send()
    return cpu_seconds(pid) - cpu, proc_megabytes(f"{pid}/status", "VmHWM") - memory - 10 * body_bytes / 1e6


def highest_cost(server: Server, name: str, sends: Iterable[Send]) -> Row:
    costs = [request_cost(server, send) for send in sends]
    seconds, megabytes = (max(column) for column in zip(*costs, strict=True))
    return Row(name, f"{seconds:.3f} s, {max(megabytes, 0):.0f} MB", "≤ 1 s, 64 MB", seconds <= 1 and megabytes <= 64, "")


def requests(server: Server, _: argparse.Namespace) -> Iterator[Row]:
    with costly_requests.samples(server) as samples:
        for name, send in samples.items():
            yield highest_cost(server, f"Cost of {name}", [send])
    for shape in shapes.SCHEMAS:
        server.restart()  # Memory that was freed would hide a rise.
        yield highest_cost(server, f"Cost of generated {shape}", costly_requests.generated_schemas(server, shape))


@contextmanager
def repeated(send: Send, pause_s: float = 0) -> Iterator[list[float]]:
    """Repeats a request in a thread. The list gets the duration of each."""
    durations: list[float] = []
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(pause_s):
            begun = time.monotonic()
            send()
            durations.append(time.monotonic() - begun)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield durations
        finally:
            stop.set()
        running.result()


def quiet_times(server: Server, seconds: float) -> tuple[float, float]:
    """Returns the quiet tenant's publish p99 and its median time for a registration, in milliseconds."""

    def register() -> int:
        number = time.time_ns()
        return costly_requests.send(
            server, "POST", f"/registry/quiet/ns/subjects/s{number}/versions", costly_requests.small_schema(number)
        )

    with repeated(register, REGISTRATION_PAUSE_S) as durations:
        report = Target(server.binary, server.url, server.http).produce("quiet", PUBLISH_RATE, seconds)
    return report["latency_ms"]["p99"], 1000 * statistics.median(durations)


def neighbour(server: Server, args: argparse.Namespace) -> Iterator[Row]:
    with costly_requests.samples(server) as samples:
        for name, send in samples.items():
            alone, beside = [], []
            for _ in range(args.rounds):
                alone.append(quiet_times(server, args.seconds))
                with repeated(send):
                    beside.append(quiet_times(server, args.seconds))
            for column, figure in enumerate(("Publish p99", "Registration")):
                usual, now = (statistics.median(one[column] for one in rounds) for rounds in (alone, beside))
                yield at_most(f"{figure} beside {name}", now / usual, 2, " times", f"{usual:.2f} ms, and {now:.2f} ms")


def growth(server: Server, args: argparse.Namespace) -> Iterator[Row]:
    tenth = args.records // 10
    for name, add in costly_requests.additions(server).items():
        costs = []
        for first in range(0, args.records, tenth):
            before = cpu_seconds(server.process.pid)
            for number in range(first, first + tenth):
                add(number)
            costs.append(1000 * (cpu_seconds(server.process.pid) - before) / tenth)
        notes = f"{costs[0]:.2f} ms of CPU, and {costs[-1]:.2f} ms"
        yield at_most(f"One more {name} at ten times the number", costs[-1] / costs[0], 1.5, " times", notes)


PARTS = {"requests": requests, "neighbour": neighbour, "growth": growth}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=3, help="pairs of measurements beside each request (default 3)")
    parser.add_argument("--seconds", type=float, default=3, help="the length of each (default 3)")
    parser.add_argument("--records", type=int, default=4000, help="ACLs, subjects and bindings to add (default 4000)")
    args = parser.parse_args()
    rows = []
    for part in args.parts:
        with (
            tempfile.TemporaryDirectory(prefix="geminga-tenant-cost.") as directory,
            Server(args.binary, f"{directory}/data", ports=(*PLAIN_PORTS, "mqtt", "amqp")) as server,
        ):
            for tenant in ("busy", "quiet"):
                Target(server.binary, server.url, server.http).create_tenant(tenant)
            for row in PARTS[part](server, args):
                log(f"{row.what}: {row.measured} ({row.notes})")
                rows.append(row)
    print_table(rows)


if __name__ == "__main__":
    main()
