"""Compares Geminga with Apache Pulsar on this machine, and prints each result beside its target.

A complete run against Pulsar also rewrites the tables and charts of docs/reference/performance.md.
A missed target does not fail the command; a workload that cannot be measured does.
Needs Linux, Go, a JDK 17 or newer with Maven, and 25 GB free in TMPDIR.
`tests/bench kafka|mqtt|amqp|nsq|rocketmq BINARY` measures another protocol instead, and `tests/bench elastic BINARY` failover
and balancing. Each has its own --help.
"""

import argparse
import signal
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

from harness import tools
from harness.waiting import WaitTimeout

from . import machine, report
from .catalog import AGAINST_PULSAR, WORKLOADS, Stage, Workload
from .plan import FULL, SHORT, SMOKE
from .results import Results
from .runner import Runner

NAMES = [workload.name for workload in WORKLOADS]
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def selection(text: str) -> list[Workload]:
    names = set(text.split(","))
    if unknown := names.difference(NAMES):
        raise argparse.ArgumentTypeError(f"unknown workload {min(unknown)!r}; choose from {', '.join(NAMES)}")
    return [workload for workload in WORKLOADS if workload.name in names]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--short", dest="plan", action="store_const", const=SHORT, help="fewer and shorter rounds")
    form.add_argument("--smoke", dest="plan", action="store_const", const=SMOKE, help="tiny sizes, to check that workloads run")
    parser.add_argument("--only", type=selection, metavar="NAMES", help=f"comma-separated workloads: {', '.join(NAMES)}")
    parser.add_argument("--binary", type=Path, help="the Geminga build to measure (default: build the profile `dist`)")
    parser.add_argument("--baseline", type=Path, metavar="BINARY", help="compare with this Geminga build instead of Pulsar")
    parser.add_argument("--rounds", type=int, help="rounds of a workload, except for latency")
    parser.add_argument("--latency-rounds", type=int, metavar="ROUNDS", help="rounds of a latency workload")
    parser.add_argument("--seconds", type=float, help="longest duration of a publish run at full speed")
    parser.add_argument("--latency-seconds", type=float, metavar="SECONDS", help="duration of a run at a fixed rate")
    parser.add_argument("--output", type=Path, metavar="JSON", help="file for the results (default: a new one in target/bench)")
    parser.add_argument("--report", type=Path, metavar="JSON", help="render saved results without measuring")
    parser.add_argument(
        "--docs", type=Path, default=tools.REPOSITORY / "docs/reference", metavar="DIR", help="directory of performance.md"
    )
    parser.set_defaults(plan=FULL, only=WORKLOADS, output=tools.TARGET / time.strftime("bench/%Y%m%d-%H%M%S.json"))
    args = parser.parse_args()
    durations = ("rounds", "seconds", "latency_rounds", "latency_seconds")
    overrides = {name: vars(args)[name] for name in durations if vars(args)[name] is not None}
    if not all(value > 0 for value in overrides.values()):
        parser.error("rounds and seconds must be positive")
    args.plan = replace(args.plan, **overrides)
    return args


def interrupt(*_: object) -> None:
    # A second signal must not interrupt the shutdown of the servers.
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def install(builds: list[Path], workloads: list[Workload]) -> str:
    """Installs all programs before the first measurement, and returns the servers' versions."""
    versions = [tools.output(binary, "--version") for binary in builds]
    tools.go_program("load")
    stages = {workload.stage for workload in workloads}
    if any(workload.bookies > 1 for workload in workloads):
        tools.etcd()
    if Stage.TIERED in stages:
        tools.install_s3_server()
    if len(builds) == 1 and stages.intersection(AGAINST_PULSAR):
        tools.pulsar_jars()
        java = tools.output(tools.java(), "--version").split()[1]
        versions.append(f"Apache Pulsar {tools.PULSAR_VERSION} on Java {java}")
    return " and ".join(versions)


def measure(args: argparse.Namespace) -> Results:
    disk = Path(tempfile.gettempdir())
    machine.require_space(disk, args.plan.disk_gb)
    builds = [binary.resolve() for binary in (args.binary or tools.dist_binary(), args.baseline) if binary]
    versions = install(builds, args.only)
    results = Results(args.plan, machine.describe(disk), versions, "Baseline" if args.baseline else "Pulsar")
    results.save(args.output)
    print(f"Results: {args.output}; server logs: {args.output.with_suffix('.logs')}", file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="geminga-bench-") as root:
        Runner(builds, Path(root), results, args.output).run(args.only)
    return results


def main() -> int:
    args = parse_arguments()
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, interrupt)
    results = Results.read(args.report) if args.report else measure(args)
    print(report.method(results), report.tables(results), sep="\n\n", flush=True)
    if report.is_publishable(results):
        report.publish(results, args.docs)
        print(f"\nUpdated {args.docs / 'performance.md'} and its charts.", file=sys.stderr)
    else:
        print("\nThe documentation is unchanged, because this is not a complete run against Pulsar.", file=sys.stderr)
    return 1 if results.failures() else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RuntimeError, OSError, WaitTimeout) as error:
        sys.exit(f"tests/bench: {error}")
    except KeyboardInterrupt:
        sys.exit("tests/bench: interrupted. Use --report to see the workloads that finished.")
