"""Compares Geminga's RocketMQ port with Apache RocketMQ on this machine, and prints a Markdown table.

Both are single nodes that sync before they acknowledge a message (SYNC_FLUSH). The clients are the official ones for Java,
without TLS, with 256 messages in flight on a topic with one queue. gRPC has two simple consumers that acknowledge each message,
and Remoting one push consumer. GEMINGA_BENCH_CLIENT=gRPC or 5.5.0 selects one of the clients. The
servers alternate, after two minutes of warm-up for RocketMQ. RocketMQ's CPU time is that of the JVM with the broker and the
proxy, without its JIT compiler and without the name server. The client shares the cores, and so limits the rates.
A missed target does not fail the command. Needs Linux, network namespaces, a JDK, Maven, and 8 GB free in TMPDIR.
"""

import os
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from harness import tools

from . import apache_rocketmq, geminga
from .comparison import Contender, Flags, alternate, main, table
from .plan import SHORT, SMOKE, Plan
from .results import Sample
from .rocketmq_admin import GemingaAdmin
from .rocketmq_client import REMOTING_VERSIONS, program

PLAN = replace(SHORT, rounds=3, seconds=5, disk_gb=8)
CPU_TARGET_RATIOS = {"gRPC": 2, REMOTING_VERSIONS[0]: 4}
WARM_UP_ROUNDS = 12
WORKLOADS: dict[str, Flags] = {
    "1 KiB": {"topic": "sent", "size": 1024, "consumers": 0},
    "1 KiB, with consumers": {"topic": "consumed", "size": 1024, "consumers": 2},
}
# Messages with different keys share no entry.
REMOTING_WORKLOADS: dict[str, Flags] = {**WORKLOADS, "1 KiB, distinct keys": {"topic": "keyed", "size": 1024, "consumers": 0}}
# Compiler threads must not exit, because their CPU time is subtracted.
SERVER_OPTIONS = ["-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "-XX:+AlwaysPreTouch", "-XX:-UseDynamicNumberOfCompilerThreads"]
CLIENT_OPTIONS = ["-Xms1g", "-Xmx1g", "-XX:+UseParallelGC"]


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process without that of a JVM's compiler threads."""

    def ticks(stat: str) -> int:
        return sum(map(int, stat.rpartition(")")[2].split()[11:13]))

    total = ticks(Path(f"/proc/{pid}/stat").read_text())
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            if "CompilerThre" in (stat := (thread / "stat").read_text()):
                total -= ticks(stat)
    return total / os.sysconf("SC_CLK_TCK")


@dataclass
class JavaContender(Contender):
    client: subprocess.Popen[str] = field(kw_only=True)

    def run(self, flags: Flags) -> Sample:
        (pid,) = self.service.pids
        began, cpu_before = time.monotonic(), cpu_seconds(pid)
        print(self.service.address, flags["topic"], flags["size"], flags["consumers"], self.plan.seconds, file=self.client.stdin)
        for line in self.client.stdout or ():
            if line.startswith("messages "):
                count, cpu = int(line.split()[1]), max(cpu_seconds(pid) - cpu_before, 0.01)
                return {"per_second": count / (time.monotonic() - began), "per_cpu_second": count / cpu}
        raise RuntimeError(f"the load program failed against {self.name}")


def compare(binary: Path, plan: Plan, root: Path) -> str:
    apache_rocketmq.isolate()
    names = [it for it in CPU_TARGET_RATIOS if os.environ.get("GEMINGA_BENCH_CLIENT", it) == it]
    return "\n\n".join(compare_with(name, binary, plan, root / name) for name in names)


def compare_with(name: str, binary: Path, plan: Plan, root: Path) -> str:
    root.mkdir()
    workloads = WORKLOADS if name == "gRPC" else REMOTING_WORKLOADS
    with (
        geminga.standalone(binary, root, protocol="rocketmq") as ours,
        apache_rocketmq.standalone(root, SERVER_OPTIONS, {}, {}) as (theirs, their_admin),
        program(root, CLIENT_OPTIONS, "Throughput", client=name) as client,
    ):
        for admin in (GemingaAdmin(lambda method, path, body: ours.request(method, f"/admin/v2/{path}", body)), their_admin):
            for topic in (str(flags["topic"]) for flags in workloads.values()):
                admin.group(topic, admin.topic(topic))
        if name != "gRPC":
            theirs = replace(theirs, url=f"rocketmq://{their_admin.name_server}")
        pair: list[Contender] = [JavaContender(*each, plan, client=client) for each in (("Geminga", ours), ("RocketMQ", theirs))]
        for contender in [pair[1]] * (1 if plan is SMOKE else WARM_UP_ROUNDS) + [pair[0]]:
            for flags in workloads.values():
                rate = contender.run(flags)["per_cpu_second"]
                print(f"warm-up: {contender.name}: {rate:.0f} messages {flags['topic']} per CPU-second", file=sys.stderr)
        alternate(pair, workloads, plan.rounds)
        method = f"Client {name}. Apache RocketMQ {tools.ROCKETMQ_VERSION} with a heap of 2 GB. Medians of {plan.rounds} rounds."
        return f"{method} CPU time is the server's.\n\n{table(pair, 'per_cpu_second', CPU_TARGET_RATIOS[name])}"


if __name__ == "__main__":
    main("rocketmq", __doc__, PLAN, compare)
