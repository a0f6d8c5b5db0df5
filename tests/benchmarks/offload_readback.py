"""How fast offloaded topics come back from a store that is as far away, narrow and moody as a real one.

    tests/py benchmarks.offload_readback BINARY SHAPER [--mb 512] [--seconds 3] [--turns 12] [--before OTHER] [--rounds 1] [--short | --publish | --reads]

BINARY is a `dist` build; SHAPER is the example `s3_shaper` of the tests' crate (`cargo build -p geminga-tests --example s3_shaper`),
which stands before a real S3 server. The reader is `perf consume`; each run is cold: a fresh process, more bytes than its cache.
Everything shares this machine, so the CPU of each part is told beside its figures, and an unlimited run tells what the machine allows.
A publisher is measured by itself, beside cold readers, and beside the same readers of another broker process on a copy of the data: what that
costs is the machine's, not the broker's. Store, shaper, readers and publisher stand for other machines. While the publisher is measured the first
three are niced and run on the second half of the cores, and the publisher, which needs little, never waits for the first half that the broker has.
Fails when nothing comes back, when a read or a publish fails, or when the store is asked more than 130 times a GB.
--short only looks whether reading and writing get through refusals and slow answers. --before names another build, which serves the same data
in turn with the first: one figure of each, --rounds times.
"""

import argparse
import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

from e2e.tiering.offload import wait_offloaded
from e2e.pulsar.probe_context import Context
from e2e.tiering.s3 import KEYS, S3, check, tiering
from harness.waiting import wait_until
from harness.server import Server

TOPIC = "persistent://public/default/"
SIZE = 16 << 10
GETS_MAX = 130
FAR = {"first_byte_ms": 30, "mb_s": 80}
MOODY = {**FAR, "share_503": 0.2, "share_slow": 0.1}
CONFIG = """
[standalone.broker]
ledger_size = "%d MiB"
cache = "64 MiB"
"""


class Shaper:
    def __init__(self, binary, upstream):
        self.process = subprocess.Popen([binary, str(upstream)], stdout=subprocess.PIPE, text=True)
        self.port = int(self.process.stdout.readline().split()[1])

    def ask(self, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/__{path}", timeout=60) as answer:
            return answer.read()

    def set(self, **limits):
        self.ask("set?" + "&".join(f"{name}={value}" for name, value in limits.items()))

    def counts(self):
        return json.loads(self.ask("counts"))

    def alone(self, connections, megabytes, **limits):
        """MB/s of bytes of its own over so many connections: what it allows by itself."""
        self.set(**limits)
        begun = time.monotonic()
        url = f"http://127.0.0.1:{self.port}/__zero?bytes={megabytes * 1_000_000}"
        runs = [subprocess.Popen(["curl", "-sf", "-o", "/dev/null", url]) for _ in range(connections)]
        check(not any(run.wait() for run in runs), f"{connections} connections to the shaper")
        return connections * megabytes / (time.monotonic() - begun)


def cpu(process):
    """Seconds of CPU that a process has used."""
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def machine():
    """Seconds that all cores together have worked, and could have."""
    fields = [int(field) for field in pathlib.Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]
    tick = os.sysconf("SC_CLK_TCK")
    return (sum(fields) - fields[3] - fields[4]) / tick, sum(fields) / tick


def threads(process):
    return list(pathlib.Path(f"/proc/{process.pid}/task").iterdir())


def cpu_of_threads(process):
    """Seconds of CPU by a thread's name."""
    used = {}
    for thread in threads(process):
        try:
            name, ran = (thread / "comm").read_text().strip(), int((thread / "schedstat").read_text().split()[0])
        except OSError:
            continue  # it has ended
        used[name] = used.get(name, 0) + ran / 1e9
    return used


def nice(processes, priority):
    """Sets the priority of every thread; those that they start inherit it."""
    for thread in (thread for process in processes for thread in threads(process)):
        try:
            os.setpriority(os.PRIO_PROCESS, int(thread.name), priority)
        except ProcessLookupError:
            pass


def keep_to(processes, ours):
    """Gives every thread the first half of the cores, or the second."""
    cores = sorted(os.sched_getaffinity(0))
    half = len(cores) // 2
    for thread in (thread for process in processes for thread in threads(process)):
        try:
            os.sched_setaffinity(int(thread.name), (cores[:half] if ours else cores[half:]) or cores)
        except ProcessLookupError:
            pass


def at_once(process):
    """Lets every thread run whenever it wants to, whoever else does."""
    for thread in threads(process):
        try:
            os.sched_setscheduler(int(thread.name), os.SCHED_FIFO, os.sched_param(1))
        except ProcessLookupError:
            pass


class Drill:
    def __init__(self, arguments, root):
        self.binary, self.mb, self.seconds, self.runs = arguments.binary, arguments.mb, arguments.seconds, 0
        # The other build first, in each round.
        self.builds = (
            [("before: ", arguments.before), ("after: ", arguments.binary)] if arguments.before else [("", arguments.binary)]
        )
        self.publishers, self.rounds = self.builds, arguments.turns
        self.builds = self.builds * arguments.rounds
        self.s3 = S3(f"{root}/s3").start()
        self.shaper = Shaper(arguments.shaper, self.s3.port)
        config = pathlib.Path(root) / "server.toml"
        config.write_text(tiering(self.shaper.port, settle_s=2) + CONFIG % max(16, self.mb // 2))
        self.server = Server(self.binary, f"{root}/data", str(config))
        self.other = Server(self.binary, f"{root}/other", str(config))

    def parts(self):
        return {"broker": self.server.process, "shaper": self.shaper.process, "store": self.s3.process}

    def restart(self):
        if self.server.is_running:
            self.server.stop(30)
        self.server.start()
        self.context = Context(self.server.url, self.server.http)
        return self.context

    def held(self):
        """What the broker says about holding back."""
        lines = self.context.rest("GET", "/metrics/", raw=True)[1].decode().splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if line.startswith("geminga_offload_"))
        return {name.split("{")[0]: float(value) for name, value in pairs}

    def perf(self, what, *words, server=None):
        command = [self.binary, "perf", what, "--url", (server or self.server).url, "--json", *map(str, words)]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def report(self, run):
        said, wrong = run.communicate(timeout=540)
        if run.returncode:
            sys.exit(f"FAILED: perf: exit {run.returncode}: {wrong[-2000:]}")
        return json.loads(said.strip().splitlines()[-1])

    def names(self, prefix, topics):
        prefix = TOPIC + prefix
        return [prefix] if topics == 1 else [f"{prefix}-{n}" for n in range(topics)]

    def fill(self, prefix, topics):
        """So many MiB in closed ledgers, which are then in the store alone."""
        context, count = self.restart(), (self.mb << 20) // SIZE
        with context.client() as client:
            for name in self.names(prefix, topics):
                client.subscribe(name, "keeps").close()
        flags = ("--topic", TOPIC + prefix, "--topics", topics, "--size", SIZE, "--rate", 0, "--no-batch")
        self.report(self.perf("produce", *flags, "--messages", count))
        context = self.restart()
        # A ledger is closed by its topic's next owner; one more message opens the next.
        for name in self.names(prefix, topics):
            self.report(self.perf("produce", "--topic", name, "--messages", 1, "--rate", 0))
        for name in self.names(prefix, topics):
            last = context.rest("GET", context.path(name) + "/internalStats")[1]["ledgers"][-1]["ledgerId"]
            check(context.status("PUT", context.path(name) + "/offload", {"ledgerId": last, "entryId": 0}) == 204, "offload")
        for name in self.names(prefix, topics):
            wait_offloaded(context, name)
        # Bookies are asked before the store: nothing is measured before they have nothing left.
        wait_until(lambda: self.fetched(prefix, topics, count) > 0.9, "bookie copies go", 120)
        return count

    def fetched(self, prefix, topics, count):
        """Share of the bytes that a read of everything has from the store."""
        self.restart()
        self.shaper.set()
        self.report(self.consume(prefix, topics, count))
        return self.shaper.counts()["get_bytes"] / (count * SIZE)

    def consume(self, prefix, topics, count, server=None):
        self.runs += 1
        return self.perf(
            "consume",
            "--topic",
            TOPIC + prefix,
            "--topics",
            topics,
            "--subscription",
            f"run-{self.runs}",
            "--initial-position",
            "earliest",
            "--receiver-queue",
            1000,
            "--messages",
            count,
            server=server,
        )

    def reads(self, name, prefix, topics, limits):
        """Cold reads by each build; requests per GB of the last."""
        for label, binary in self.builds:
            self.server.binary = binary
            per_gb = self.read(label + name, prefix, topics, self.counts[topics], limits)
        return per_gb

    def read(self, name, prefix, topics, count, limits):
        """One cold read of everything; its figures."""
        self.restart()
        self.shaper.set(**limits)
        before, begun, busy = {part: cpu(process) for part, process in self.parts().items()}, time.monotonic(), machine()
        seen = self.report(self.consume(prefix, topics, count))
        wall, busy = time.monotonic() - begun, [now - then for now, then in zip(machine(), busy)]
        used = ", ".join(f"{part} {cpu(process) - before[part]:.1f}" for part, process in self.parts().items())
        used += f"; the machine {100 * busy[0] / busy[1]:.0f} % busy"
        counts = self.shaper.counts()
        rate = count * SIZE / 1e6 / wall
        per_gb = counts["gets"] / (count * SIZE / 1e9)
        allowed = counts["busy_mean"] * limits.get("mb_s", 0)
        share = f", {100 * counts['get_bytes'] / 1e6 / (counts['span_s'] * allowed):.0f} % of what they allow" if allowed else ""
        print(
            f"figure: {name}: {rate:.0f} MB/s ({seen['messages']} messages, {wall:.2f} s), {counts['busy_mean']:.1f} connections busy "
            f"(at most {counts['busy_max']}){share}; {per_gb:.0f} GETs per GB, {counts['get_bytes'] / (count * SIZE):.2f} bytes fetched per byte; "
            f"{counts['refused']} refused, {counts['slowed']} slow; CPU s: {used}",
            flush=True,
        )
        check(seen["messages"] >= count, "everything came back")
        if limits.get("share_503"):
            held = self.held()
            check(
                counts["refused"] > 0 and held["geminga_offload_store_refused_total"] >= counts["refused"] - counts["busy"],
                f"the broker tells of {held['geminga_offload_store_refused_total']:.0f} refusals, at most {held['geminga_offload_rate_limit']:.1f} "
                f"requests a second, {held['geminga_offload_held_seconds_total']:.1f} s held back",
            )
            reason = (
                self.context.rest("GET", self.context.path(self.names(prefix, topics)[0]) + "/stats")[1].get("offloadWaitReason")
                or ""
            )
            check(reason.startswith("GM-4025"), f"the topic's stats say why it waits: {reason}")
        return per_gb

    def first(self, label, topic, limits):
        """ms from asking for a reader to its first message, beside that of a topic which bookies have."""

        def one(name):
            with context.client() as client:
                client.create_reader(TOPIC + warm, earliest).close()
                begun = time.monotonic()
                reader = client.create_reader(TOPIC + name, earliest, receiver_queue_size=1)
                reader.read_next(30_000)
                took = (time.monotonic() - begun) * 1000
                reader.close()
                return took

        import pulsar

        earliest, warm, times = pulsar.MessageId.earliest, "warm", []
        for _ in range(5):
            context = self.restart()
            self.report(self.perf("produce", "--topic", TOPIC + warm, "--messages", 1, "--rate", 0))
            self.shaper.set(**limits)
            times.append((one(topic), one(warm)))
        far, near = (sorted(of)[len(of) // 2] for of in zip(*times))
        extra = far - near
        print(
            f"figure: {label}first message: {far:.0f} ms, {near:.0f} ms from bookies: {extra / limits['first_byte_ms']:.1f} times the first byte",
            flush=True,
        )

    def copy(self):
        """Another broker process with the same topics."""
        self.server.stop(30)
        shutil.copytree(self.server.data_dir, self.other.data_dir)
        self.server.start()

    def publish(self, read=None, server=None):
        """p99 of a steady producer for a few seconds, with cold readers of a broker beside it or not; and the MB they had from the store."""

        def cold():
            reader = self.consume(*read, server=server)
            nice([reader], 19)
            keep_to([reader], False)
            return reader

        before, reader = self.shaper.counts()["get_bytes"], cold() if server else None
        if reader:
            time.sleep(0.3)  # until it reads
        run = self.perf(
            "produce", "--topic", TOPIC + "hot", "--rate", 1000, "--size", 1024, "--warmup", 0.5, "--duration", self.seconds
        )
        keep_to([run], True)
        time.sleep(0.2)  # until it has its threads
        at_once(run)
        while reader and run.poll() is None:
            if reader.poll() is not None:
                self.report(reader)
                reader = cold()
            time.sleep(0.02)
        if reader:
            reader.kill()
            reader.communicate()
        seen = self.report(run)
        if seen["failed"]:
            sys.exit(f"FAILED: {seen['failed']} publishes were not acknowledged")
        return seen["latency_ms"]["p99"], (self.shaper.counts()["get_bytes"] - before) / 1e6

    def publish_in_turns(self, name, limits, read):
        """Publishes alone, beside readers of another broker and of its own, over and over in the same processes: the disk has its moods."""
        self.restart()
        self.other.start()
        self.shaper.set(**limits)
        apart = [self.shaper.process, self.s3.process]
        nice(apart, 19)
        keep_to([self.server.process], True)
        keep_to([*apart, self.other.process], False)
        used, turns = cpu_of_threads(self.server.process), []
        for _ in range(self.rounds):
            turns.append([self.publish(), self.publish(read, self.other), self.publish(read, self.server)])
        after = cpu_of_threads(self.server.process)
        nice(apart, 0)
        self.other.stop(30)
        alone, others, beside = ([p99 for p99, _ in column] for column in zip(*turns))
        middle = [statistics.median(times) for times in (alone, others, beside)]
        spread = "; ".join(" ".join(f"{p99:.1f}" for p99 in sorted(times)) for times in (alone, others, beside))
        used = ", ".join(
            f"{thread} {after[thread] - used.get(thread, 0):.1f}" for thread in after if after[thread] - used.get(thread, 0) > 0.1
        )
        print(
            f"figure: publish p99 beside cold readers, {name}: {100 * (middle[2] / middle[0] - 1):+.0f} %; beside those of another broker "
            f"{100 * (middle[1] / middle[0] - 1):+.0f} % (medians of {len(turns)}: alone {middle[0]:.2f}, {middle[1]:.2f}, {middle[2]:.2f} ms; "
            f"{sum(mb for *_, (_, mb) in turns):.0f} MB read beside; all: {spread}; CPU s of the broker's threads: {used})",
            flush=True,
        )

    def stop(self):
        for process in (self.server.process, self.other.process, self.shaper.process):
            if process and process.poll() is None:
                process.kill()
                process.wait()
        self.s3.stop()


def read_back(drill):
    """How fast, and by how many requests."""
    print(
        f"figure: the shaper alone: {drill.shaper.alone(4, 400):.0f} MB/s, limited to 80 MB/s each "
        f"{drill.shaper.alone(4, 100, **FAR):.0f} MB/s over 4 connections",
        flush=True,
    )
    drill.counts = {topics: drill.fill(prefix, topics) for prefix, topics in (("one", 1), ("ten", 10))}
    for prefix, topics in (("one", 1), ("ten", 10)):
        drill.reads(f"{topics} topic(s), no limits", prefix, topics, {})
    per_gb = [
        drill.reads(f"{topics} topic(s), 30 ms and 80 MB/s", prefix, topics, FAR) for prefix, topics in (("one", 1), ("ten", 10))
    ]
    drill.reads("1 topic, 20 % refused, 10 % slow", "one", 1, MOODY)
    for label, drill.server.binary in drill.builds:
        drill.first(label, "one", FAR)
    check(per_gb[0] <= GETS_MAX, f"{per_gb[0]:.0f} GETs per GB, {GETS_MAX} at most")


def publish_beside(drill):
    """What publishers have of it."""
    cold = ("beside", 1, drill.fill("beside", 1))
    drill.copy()
    os.sync()  # what is still to be written of it would be written beside the first
    for label, binary in drill.publishers:
        drill.server.binary = drill.other.binary = binary
        for name, limits in (("30 ms and 80 MB/s", FAR), ("20 % refused, 10 % slow", MOODY)):
            drill.publish_in_turns(label + name, limits, cold)


def main():
    arguments = argparse.ArgumentParser()
    arguments.add_argument("binary")
    arguments.add_argument("shaper")
    arguments.add_argument("--mb", type=int, default=512)
    arguments.add_argument("--seconds", type=int, default=3, help="for which one publisher is looked at")
    arguments.add_argument("--turns", type=int, default=12, help="how often, of each kind")
    arguments.add_argument("--short", action="store_true")
    arguments.add_argument("--publish", action="store_true", help="only what publishers have of it")
    arguments.add_argument("--reads", action="store_true", help="only how fast")
    arguments.add_argument("--before", help="another build, for comparison")
    arguments.add_argument("--rounds", type=int, default=1)
    arguments = arguments.parse_args()
    if arguments.short:
        arguments.mb = min(arguments.mb, 64)
    os.environ.update(KEYS)
    with tempfile.TemporaryDirectory(prefix="geminga-readback-") as root:
        drill = Drill(arguments, root)
        try:
            if arguments.short:
                count = drill.fill("one", 1)
                drill.read("20 % refused, 10 % slow", "one", 1, count, MOODY)
                return
            if not arguments.publish:
                read_back(drill)
            if not arguments.reads:
                publish_beside(drill)
        except BaseException:
            print(open(drill.server.log).read()[-3000:], file=sys.stderr)
            raise
        finally:
            drill.stop()


if __name__ == "__main__":
    main()
