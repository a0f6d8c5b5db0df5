"""Compares Geminga's Kafka port with Apache Kafka on this machine, and prints a Markdown table.

Both are single nodes that sync before every acknowledgement and keep all data. A second table compares with Kafka's default
settings, which do not sync. The client is franz-go: idempotent, with acks=all, without compression, and with batches of at
most 128 KiB. "Batched" means a linger of 1 ms and 10 000 messages in flight; otherwise there is no linger and 1 000 are in
flight. The servers alternate, after a warm-up with every workload.
A missed target does not fail the command. Needs Linux, Go, a JDK 17 or newer with Maven, and 20 GB free in TMPDIR.
"""

import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from statistics import median

from harness import tools

from . import apache_kafka, geminga
from .comparison import METRICS, Contender, Flags, alternate, header, main, row
from .plan import SHORT, SMOKE, Plan

PLAN = replace(SHORT, rounds=3, seconds=3, latency_seconds=8, disk_gb=20)
# Compiling a method takes a number of calls, so the JVM gets more passes, and the fixed rate is raised.
JVM_WARM_UP_PASSES, WARM_UP_RATE = 3, 5000
MEMORY_TARGET_MB, CPU_TARGET_RATIO, SHARE_TARGET_RATIO, MIRROR_TARGET_MB_S = 300, 2, 3, 100
# The message counts bound the disk space.
WORKLOADS: dict[str, Flags] = {
    "1 000/s over 100 partitions": {"topic": "latency", "rate": 1000, "topics": 100},
    "1 KiB batched": {"topic": "large", "batch": True, "messages": 750_000},
    "1 KiB batched, with a consumer": {"topic": "consumed", "batch": True, "subscriptions": 1, "messages": 500_000},
    "100 B batched": {"topic": "small", "batch": True, "size": 100, "messages": 3_000_000},
    "100 B without linger": {"topic": "immediate", "size": 100, "messages": 1_500_000},
    "1 KiB batched, with a share group": {"batch": True, "share": True, "messages": 300_000},
    "100 B without linger, with a share group": {"share": True, "size": 100, "messages": 500_000},
}
UNSYNCED_WORKLOADS = {name: WORKLOADS[name] for name in ("1 000/s over 100 partitions", "1 KiB batched", "100 B without linger")}


def warm_up(contender: Contender, workloads: dict[str, Flags], passes: int) -> None:
    print(f"{contender.name}: warm-up", file=sys.stderr)
    for flags in [*workloads.values()] * passes:
        contender.run(flags | {"rate": WARM_UP_RATE} if "rate" in flags else flags)


def table(pair: list[Contender], workloads: dict[str, Flags]) -> str:
    rows = [header(pair)]
    for workload, flags in workloads.items():
        for key in ("p50_ms", "p99_ms", "per_cpu_second") if "rate" in flags else ("per_cpu_second", "per_second"):
            ours, theirs = ([sample[key] for sample in contender.samples[workload]] for contender in pair)
            ratio = median(ours) / median(theirs)
            least = SHARE_TARGET_RATIO if "share" in flags else CPU_TARGET_RATIO
            targets = {"per_cpu_second": (f"≥ {least}", ratio >= least), "p99_ms": ("< 1", ratio < 1)}
            rows.append(row(workload, METRICS[key], ours, theirs, *targets.get(key, ("", True))))
    ours, theirs = ([contender.service.peak_resident_mb()] for contender in pair)
    rows.append(row("All", "peak resident memory, MB", ours, theirs, f"≤ {MEMORY_TARGET_MB} MB", ours[0] <= MEMORY_TARGET_MB))
    return "\n".join(rows)


def mirror_speed(binary: Path, source: Contender, directory: Path) -> str:
    """Times the copy of a backlog, from the start of the mirror until it has no lag."""
    megabytes = (
        source.run({"topic": "mirrored", "batch": True, "messages": 1_000_000, "seconds": 20 * source.plan.seconds})["published"]
        * 1024
        / 1e6
    )
    directory.mkdir()
    with geminga.standalone(binary, directory, protocol="kafka") as target:
        mirror, start = (binary, "admin", "mirror", "--http", target.http), time.monotonic()
        tools.output(*mirror, "start", "public/default", "--source", source.service.address, "--topics", "mirrored")
        while [it["lag"] for it in target.get("/admin/v2/namespaces/public/default/mirror")["topics"]] != [0]:
            time.sleep(0.2)
        speed = megabytes / (time.monotonic() - start)
    target_text = f"target ≥ {MIRROR_TARGET_MB_S}{'' if speed >= MIRROR_TARGET_MB_S else ', missed'}"
    return f"A mirror copied {megabytes:.0f} MB of one partition from Kafka at {speed:.0f} MB/s ({target_text})."


def side_by_side(binary: Path, plan: Plan, root: Path, syncs: bool) -> str:
    workloads = WORKLOADS if syncs else UNSYNCED_WORKLOADS
    with (
        tempfile.TemporaryDirectory(dir=root) as directory,
        geminga.standalone(binary, Path(directory), protocol="kafka") as ours,
        apache_kafka.standalone(Path(directory), apache_kafka.JVM_OPTIONS, syncs=syncs) as theirs,
    ):
        pair = [Contender("Geminga", ours, plan), Contender("Kafka" if syncs else "Kafka without sync", theirs, plan)]
        warm_up(pair[1], workloads, 1 if plan is SMOKE else JVM_WARM_UP_PASSES)
        warm_up(pair[0], workloads, 1)
        alternate(pair, workloads, plan.rounds)
        return table(pair, workloads) + (f"\n\n{mirror_speed(binary, pair[1], Path(directory, 'mirror'))}" if syncs else "")


def compare(binary: Path, plan: Plan, root: Path) -> str:
    java = tools.output(tools.java(), "--version").split()[1]
    tools.go_program("load")
    method = f"Apache Kafka {tools.KAFKA_VERSION} on Java {java}. Medians of {plan.rounds} rounds; CPU time is the server's."
    return "\n\n".join([method, *(side_by_side(binary, plan, root, syncs) for syncs in (True, False))])


if __name__ == "__main__":
    main("kafka", __doc__, PLAN, compare)
