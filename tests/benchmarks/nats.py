"""Compares a standalone server with one node of NATS JetStream on this machine, and prints Markdown tables.

Geminga syncs before every receipt. NATS runs first with its defaults, which sync every two minutes, and then with
`sync_interval: always`. Each server gets its own Go client, with 1 000 unanswered messages and no batching. The servers
alternate, after a warm-up. Needs Linux, Go, and 8 GB free in TMPDIR.
"""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from harness import tools
from harness.ports import free_port

from . import geminga
from .comparison import Contender, Flags, alternate, main, rates_and_latencies
from .plan import SHORT, Plan
from .service import Service, running

VERSION = "2.15.3"
PLAN = replace(SHORT, rounds=3, seconds=2, latency_seconds=3, disk_gb=8)
WORKLOADS: dict[str, Flags] = {"1 KiB": {}, "100 B": {"size": 100}, "1 KiB, 1 000 a second": {"rate": 1000}}
# The settings of JetStream, by the title of their column.
MODES = {"NATS without sync": "", "NATS with sync": "sync_interval: always"}


@contextmanager
def standalone(directory: Path, settings: str) -> Iterator[Service]:
    program = tools.CACHE / f"nats-{VERSION}/nats-server"
    if not program.exists():
        module = f"github.com/nats-io/nats-server/v2@v{VERSION}"
        tools.output("env", "CGO_ENABLED=0", f"GOBIN={program.parent}", "go", "install", module)
    address = f"127.0.0.1:{free_port()}"
    (directory / "nats.conf").write_text(f'listen: "{address}"\njetstream {{\nstore_dir: "streams"\n{settings}\n}}\n')
    with running([str(program), "--config", "nats.conf"], directory / "nats.log", "Server is ready") as pid:
        yield Service(f"nats://{address}", "", [pid])


def side_by_side(binary: Path, plan: Plan, directory: Path, mode: str) -> str:
    with standalone(directory, MODES[mode]) as theirs, geminga.standalone(binary, directory) as ours:
        pair = [Contender("Geminga", ours, plan), Contender(mode, theirs, plan)]
        for contender in pair:
            contender.run({})
        alternate(pair, WORKLOADS, plan.rounds)
        return rates_and_latencies(pair, WORKLOADS)


def compare(binary: Path, plan: Plan, root: Path) -> str:
    tools.go_program("load")
    tables = [side_by_side(binary, plan, Path(tempfile.mkdtemp(dir=root)), mode) for mode in MODES]
    return "\n\n".join([f"NATS {VERSION}. Medians of {plan.rounds} rounds; CPU time is the server's.", *tables])


if __name__ == "__main__":
    main("nats", __doc__, PLAN, compare)
