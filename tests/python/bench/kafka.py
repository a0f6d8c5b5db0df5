"""Compares Geminga's Kafka port with Apache Kafka on this machine, and prints a Markdown table.

Both are single nodes that sync before every acknowledgement and keep all data. The client is franz-go: idempotent, with
acks=all, without compression, and with batches of at most 128 KiB. "Batched" means a linger of 1 ms and 10 000 messages in
flight; otherwise there is no linger and 1 000 are in flight. The servers alternate, after a warm-up with every workload.
A missed target does not fail the command. Needs Linux, Go, a JDK 17 or newer with Maven, and 20 GB free in TMPDIR.
"""

import argparse
import signal
import sys
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import median

from . import apache_kafka, geminga, load, machine, tools
from .figures import number
from .plan import SHORT, SMOKE, Plan
from .results import Sample
from .service import Service

PLAN = replace(SHORT, rounds=3, seconds=3, latency_seconds=8, disk_gb=20)
QUIET_SECONDS = 0.3
# Compiling a method takes a number of calls, so the JVM gets more passes, and the fixed rate is raised.
JVM_WARM_UP_PASSES, WARM_UP_RATE = 3, 5000
MEMORY_TARGET_MB, CPU_TARGET_RATIO = 300, 2
METRICS = {"per_cpu_second": "messages per CPU-second", "per_second": "messages/s", "p50_ms": "p50, ms", "p99_ms": "p99, ms"}
# The flags of the load program. The message counts bound the disk space.
WORKLOADS: dict[str, dict[str, str | float]] = {
    "1 000/s over 100 partitions": {"topic": "latency", "rate": 1000, "topics": 100},
    "1 KiB batched": {"topic": "large", "batch": True, "messages": 750_000},
    "1 KiB batched, with a consumer": {"topic": "consumed", "batch": True, "subscriptions": 1, "messages": 500_000},
    "100 B batched": {"topic": "small", "batch": True, "size": 100, "messages": 3_000_000},
    "100 B without linger": {"topic": "immediate", "size": 100, "messages": 1_500_000},
}


@dataclass
class Contender:
    name: str
    service: Service
    plan: Plan
    samples: dict[str, list[Sample]] = field(default_factory=dict)

    def run(self, flags: dict[str, str | float]) -> Sample:
        seconds = self.plan.latency_seconds if "rate" in flags else self.plan.seconds
        return load.run(self.service, self.plan, seconds=seconds, **flags)

    def warm_up(self, passes: int) -> None:
        print(f"{self.name}: warm-up", file=sys.stderr)
        for flags in [*WORKLOADS.values()] * passes:
            self.run(flags | {"rate": WARM_UP_RATE} if "rate" in flags else flags)

    def measure(self, workload: str) -> None:
        if self.plan is not SMOKE and not machine.settle(QUIET_SECONDS):
            print("warning: the disk is busy", file=sys.stderr)
        sample = self.run(WORKLOADS[workload])
        self.samples.setdefault(workload, []).append(sample)
        figures = "; ".join(f"{number(sample[key])} {title}" for key, title in METRICS.items() if key in sample)
        print(f"{self.name}: {workload}: {figures}", file=sys.stderr)


def row(workload: str, metric: str, ours: list[float], theirs: list[float], target: str = "", met: bool = True) -> str:
    ratios = [value / reference for value, reference in zip(ours, theirs, strict=True)]
    spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else ""
    cells = [workload, metric, number(median(ours)), number(median(theirs)), f"{median(ours) / median(theirs):.2f}{spread}"]
    return f"| {' | '.join(cells)} | {target}{'' if met else ', missed'} |"


def table(pair: list[Contender]) -> str:
    rows = ["| Workload | Metric | Geminga | Kafka | Ratio (range of the rounds) | Target |", "|---|---|--:|--:|--:|---|"]
    for workload, flags in WORKLOADS.items():
        for key in ("p50_ms", "p99_ms", "per_cpu_second") if "rate" in flags else ("per_cpu_second", "per_second"):
            ours, theirs = ([sample[key] for sample in contender.samples[workload]] for contender in pair)
            ratio = median(ours) / median(theirs)
            targets = {"per_cpu_second": (f"≥ {CPU_TARGET_RATIO}", ratio >= CPU_TARGET_RATIO), "p99_ms": ("< 1", ratio < 1)}
            rows.append(row(workload, METRICS[key], ours, theirs, *targets.get(key, ("", True))))
    ours, theirs = ([contender.service.peak_resident_mb()] for contender in pair)
    rows.append(row("All", "peak resident memory, MB", ours, theirs, f"≤ {MEMORY_TARGET_MB} MB", ours[0] <= MEMORY_TARGET_MB))
    return "\n".join(rows)


def compare(binary: Path, plan: Plan, root: Path) -> str:
    with geminga.standalone(binary, root, kafka=True) as ours, apache_kafka.standalone(root, apache_kafka.JVM_OPTIONS) as theirs:
        pair = [Contender("Geminga", ours, plan), Contender("Kafka", theirs, plan)]
        pair[1].warm_up(1 if plan is SMOKE else JVM_WARM_UP_PASSES)
        pair[0].warm_up(1)
        for workload in WORKLOADS:
            for round_number in range(plan.rounds):
                for contender in reversed(pair) if round_number % 2 else pair:
                    contender.measure(workload)
        return table(pair)


def main() -> None:
    parser = argparse.ArgumentParser("tests/bench kafka", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="the Geminga build to measure")
    parser.add_argument("--smoke", action="store_true", help="tiny sizes, to check that the workloads run")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary, plan, disk = args.binary.resolve(), SMOKE if args.smoke else PLAN, Path(tempfile.gettempdir())
    machine.require_space(disk, plan.disk_gb)
    version, java = tools.output(binary, "--version"), tools.output(tools.java(), "--version").split()[1]
    tools.load_program()
    with tempfile.TemporaryDirectory(prefix="geminga-bench-") as root:
        figures = compare(binary, plan, Path(root))
    print(f"{version} and Apache Kafka {tools.KAFKA_VERSION} with `flush.messages=1` on Java {java}.")
    print(f"{machine.describe(disk)}. Medians of {plan.rounds} rounds; CPU time is the server's.\n\n{figures}")


if __name__ == "__main__":
    try:
        main()
    except (RuntimeError, OSError) as error:
        sys.exit(f"tests/bench: {error}")
    except KeyboardInterrupt:
        sys.exit("tests/bench: interrupted")
