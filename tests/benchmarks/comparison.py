"""The parts that the benchmarks of the protocols other than Pulsar's share."""

import argparse
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from harness import tools
from harness.waiting import WaitTimeout

from . import load, machine
from .figures import number
from .plan import SMOKE, Plan
from .results import Sample
from .service import Service

QUIET_SECONDS = 0.3
METRICS = {"per_cpu_second": "messages per CPU-second", "per_second": "messages/s", "p50_ms": "p50, ms", "p99_ms": "p99, ms"}
# The flags of the load program.
Flags = dict[str, str | float]


@dataclass
class Contender:
    name: str
    service: Service
    plan: Plan
    # Added to those of each workload.
    flags: Flags = field(default_factory=dict)
    samples: dict[str, list[Sample]] = field(default_factory=dict)

    def run(self, flags: Flags) -> Sample:
        seconds = self.plan.latency_seconds if "rate" in flags else self.plan.seconds
        return load.run(self.service, self.plan, **{"seconds": seconds, **flags, **self.flags})

    def measure(self, workload: str, flags: Flags) -> None:
        if self.plan is not SMOKE and not machine.settle(QUIET_SECONDS):
            print("warning: the disk is busy", file=sys.stderr)
        sample = self.run(flags)
        self.samples.setdefault(workload, []).append(sample)
        figures = "; ".join(f"{number(sample[key])} {title}" for key, title in METRICS.items() if key in sample)
        print(f"{self.name}: {workload}: {figures}", file=sys.stderr)


def alternate(pair: list[Contender], workloads: dict[str, Flags], rounds: int) -> None:
    for workload, flags in workloads.items():
        for round_number in range(rounds):
            for contender in reversed(pair) if round_number % 2 else pair:
                contender.measure(workload, flags)


def header(pair: list[Contender]) -> str:
    titles = f"| Workload | Metric | {pair[0].name} | {pair[1].name} | Ratio (range of the rounds) | Target |"
    return f"{titles}\n|---|---|--:|--:|--:|---|"


def row(workload: str, metric: str, ours: list[float], theirs: list[float], target: str = "", met: bool = True) -> str:
    ratios = [value / reference for value, reference in zip(ours, theirs, strict=True)]
    spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else ""
    cells = [workload, metric, number(median(ours)), number(median(theirs)), f"{median(ours) / median(theirs):.2f}{spread}"]
    return f"| {' | '.join(cells)} | {target}{'' if met else ', missed'} |"


def table(pair: list[Contender], target_key: str, target: float) -> str:
    rows = [header(pair)]
    for workload in pair[0].samples:
        for key in ("per_cpu_second", "per_second"):
            ours, theirs = ([sample[key] for sample in contender.samples[workload]] for contender in pair)
            verdict = (f"≥ {target}", median(ours) >= target * median(theirs)) if key == target_key else ("", True)
            rows.append(row(workload, METRICS[key], ours, theirs, *verdict))
    ours, theirs = ([contender.service.peak_resident_mb()] for contender in pair)
    return "\n".join([*rows, row("All", "peak resident memory, MB", ours, theirs)])


def rates_and_latencies(pair: list[Contender], workloads: dict[str, Flags]) -> str:
    """A table without targets."""
    rows = [header(pair)]
    for workload, flags in workloads.items():
        for key in ("p50_ms", "p99_ms") if "rate" in flags else ("per_cpu_second", "per_second"):
            ours, theirs = ([sample[key] for sample in contender.samples[workload]] for contender in pair)
            rows.append(row(workload, METRICS[key], ours, theirs))
    ours, theirs = ([contender.service.peak_resident_mb()] for contender in pair)
    return "\n".join([*rows, row("All", "peak resident memory, MB", ours, theirs)])


def main(protocol: str, description: str, full: Plan, compare: Callable[[Path, Plan, Path], str]) -> None:
    """`compare` gets the binary, the plan and an empty directory, and returns the report."""
    parser = argparse.ArgumentParser(
        f"tests/bench {protocol}", description=description, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("binary", type=Path, help="the Geminga build to measure")
    parser.add_argument("--smoke", action="store_true", help="tiny sizes, to check that the workloads run")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binary, plan, disk = args.binary.resolve(), SMOKE if args.smoke else full, Path(tempfile.gettempdir())
    try:
        machine.require_space(disk, plan.disk_gb)
        version = tools.output(binary, "--version")
        with tempfile.TemporaryDirectory(prefix="geminga-bench-") as root:
            print(f"{version} on {machine.describe(disk)}.\n{compare(binary, plan, Path(root))}")
    except (RuntimeError, OSError, WaitTimeout) as error:
        sys.exit(f"tests/bench: {error}")
    except KeyboardInterrupt:
        sys.exit("tests/bench: interrupted")
