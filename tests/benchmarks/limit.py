"""Compares a standalone server with the least that any server must do for a Pulsar producer, and prints a Markdown table.

That is proto/examples/bare_loop.rs, which verifies checksums, writes with a sync and sends receipts. The two alternate, after
a warm-up. A missed target does not fail the command. Needs Linux, Cargo, Go, and 8 GB free in TMPDIR.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from harness import tools
from harness.ports import free_port

from . import geminga
from .comparison import Contender, Flags, alternate, main, table
from .plan import SHORT, Plan
from .service import Service, running

PLAN = replace(SHORT, rounds=5, seconds=2, disk_gb=8)
RATIO_MIN = 0.6
WORKLOADS: dict[str, Flags] = {"1 KiB, batched": {"batch": True, "messages": 500_000}, "100 B, unbatched": {"size": 100}}


@contextmanager
def bare_loop(directory: Path) -> Iterator[Service]:
    tools.output("cargo", "build", "--release", "--locked", "--package=geminga-proto", "--example=bare_loop")
    port = free_port()
    # With this setting, glibc asks for huge pages, which make direct writes cheaper.
    command = ["env", "GLIBC_TUNABLES=glibc.malloc.hugetlb=1", f"{tools.TARGET}/release/examples/bare_loop", str(port), "journal"]
    with running(command, directory / "bare-loop.log", "ready: ") as pid:
        yield Service(f"pulsar://127.0.0.1:{port}", "", [pid])


def compare(binary: Path, plan: Plan, root: Path) -> str:
    tools.go_program("load")
    with bare_loop(root) as loop, geminga.standalone(binary, root) as server:
        pair = [Contender("Geminga", server, plan), Contender("Bare loop", loop, plan)]
        for contender in pair:
            for flags in WORKLOADS.values():
                contender.run(flags)
        alternate(pair, WORKLOADS, plan.rounds)
        return f"Medians of {plan.rounds} rounds; CPU time is the server's.\n\n{table(pair, 'per_cpu_second', RATIO_MIN)}"


if __name__ == "__main__":
    main("limit", __doc__, PLAN, compare)
