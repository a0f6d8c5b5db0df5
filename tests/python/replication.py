"""Tests geo-replication with the official Python client. Each case starts its own servers.

The feature cases are in replication_cases.py. The case `outage` publishes in two clusters while the link between them is
cut and a broker is killed. Both must end with the same messages, in order per producer.
"""

import argparse
import concurrent.futures
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pulsar
from brokers import Admin, cluster
from replication_cases import ONLY_GEMINGA, WITH_PULSAR, await_partitions
from replication_sites import Site, World, wait_until
from topic_context import expect

PARTITIONS = 4


class Publisher(threading.Thread):
    """Publishes numbered messages to one partition until it is stopped."""

    def __init__(self, site: Site, topic: str, is_batching: bool) -> None:
        super().__init__(daemon=True)
        self.topic, self.prefix = topic, f"{site.name}/{is_batching} ".encode()
        self.sent, self.confirmed, self.stopped = 0, 0, threading.Event()
        self.producer = site.client.create_producer(topic, send_timeout_millis=0, batching_enabled=is_batching)
        self.start()

    def run(self) -> None:
        while not self.stopped.wait(0.1):
            for _ in range(5 if self.sent - self.confirmed < 500 else 0):
                self.producer.send_async(b"%s%d" % (self.prefix, self.sent), self.count)
                self.sent += 1

    def count(self, result: pulsar.Result, _: pulsar.MessageId) -> None:
        self.confirmed += result == pulsar.Result.Ok

    def finish(self) -> None:
        self.stopped.set()
        self.join()


def await_progress(publishers: list[Publisher]) -> None:
    goals = [(publisher, publisher.sent + 50) for publisher in publishers]
    wait_until(lambda: all(publisher.confirmed >= goal for publisher, goal in goals), "every producer has made progress")


def start_cluster(world: World, etcd: str, name: str) -> Site:
    """Three bookies and two brokers behind one address. A crash kills the second broker, as an owner of `t`."""
    brokers = world.stack.enter_context(cluster(world.binary, etcd))
    settings = {"relay": "true", "lease_ms": "10000", "service_replication_name": name, "service_ledger_entries": "1000"}
    first, second = (brokers.start(**settings) for _ in range(2))
    admin = Admin(first.http)

    def crash() -> None:
        partition, broker = f"persistent/{world.namespace}/t-partition-0", second.http.removeprefix("http://")
        if admin("GET", f"{partition}/stats")["ownerBroker"] != broker:
            with urllib.request.urlopen(f"{first.http}/lookup/v2/topic/{partition}/bundle") as response:
                bundle = response.read().decode().strip('"')
            admin("PUT", f"namespaces/{world.namespace}/{bundle}/unload?destinationBroker={broker}")
        expect(admin("GET", f"{partition}/stats")["ownerBroker"], broker, "the owner")
        second.kill()

    return world.site([first.url, second.url], admin, crash)


def outage(world: World, etcd: str | None, cut_seconds: int) -> None:
    sites = east, west = world.pair(functools.partial(start_cluster, world, etcd) if etcd else None)
    east.admin("PUT", f"persistent/{world.namespace}/t/partitions", PARTITIONS)
    await_partitions(west, f"{world.namespace}/t", PARTITIONS)
    topics = [f"{world.namespace}/t-partition-{index}" for index in range(PARTITIONS)]
    publishers = [Publisher(site, topic, batching) for site in sites for topic in topics for batching in (False, True)]
    for publisher in publishers:
        world.stack.callback(publisher.finish)
    await_progress(publishers)
    for site in sites:
        site.link.cut()
    time.sleep(cut_seconds)
    await_progress(publishers)
    east.await_cause(topics[0], "replication_unreachable")
    for source, target in (sites, sites[::-1]):
        assert all(source.replicator(topic, target)["replicationBacklog"] >= 50 for topic in topics), "the link is not cut"
    for site in sites:
        site.link.restore()
    for source, target in (sites, sites[::-1]):
        wait_until(lambda a=source, b=target: a.replicator(topics[0], b)["connected"], "replication has resumed")
    for site in sites:
        if site.crash:
            site.crash()
        await_progress(publishers)
    for publisher in publishers:
        publisher.finish()
    wait_until(lambda: all(it.confirmed == it.sent for it in publishers), "all sends have a receipt")
    for topic in topics:
        east.await_replicated(topic, west)
        west.await_replicated(topic, east)
        for site in sites:
            contents = site.contents(topic)
            for publisher in (it for it in publishers if it.topic == topic):
                found = [int(it.split()[1]) for it in contents if it.startswith(publisher.prefix)]
                expect(found, list(range(publisher.sent)), f"messages of {publisher.prefix!r} in {topic} of {site.name}")
    print(f"      both clusters have the same {sum(it.sent for it in publishers)} messages", flush=True)


def takeover(world: World, etcd: str) -> None:
    """Another broker sends the backlog of a killed one, although no client asks for the topic."""
    east, west = start_cluster(world, etcd, "east"), world.standalone("west")
    world.join(east, west)
    world.set_policy(west, "replication", ["west"])
    west.link.cut()
    topic = f"{world.namespace}/t"
    east.admin("PUT", f"persistent/{topic}/partitions", 16)
    for index in range(16):
        east.publish(f"{topic}-partition-{index}", [b"x"])
    assert east.crash
    east.crash()
    west.link.restore()
    wait_until(lambda: west.admin("GET", f"persistent/{topic}/partitioned-stats")["msgInCounter"] == 16, "all have arrived")


def benchmark(world: World, megabytes: int, seconds: int) -> None:
    """Fails unless the rate is reached, and the backlog is gone within 2 s of the last send."""
    servers = [world.server(name, "") for name in ("east", "west")]
    east, west = (world.site([server.url], Admin(server.http), server.kill) for server in servers)
    for site, other in ((east, west), (west, east)):
        site.admin("PUT", f"clusters/{other.name}", {"brokerServiceUrl": other.url})
    world.join(east, west)
    topic, rate, largest = world.topic(east), megabytes * 1000, 0
    options = f"--url {east.url} --topic {topic} --size 1000 --rate {rate} --messages {rate * seconds} --max-pending 20000"
    begun = time.monotonic()
    with subprocess.Popen([world.binary, "perf", "produce", "--json", *options.split()], stdout=subprocess.PIPE) as load:
        while load.poll() is None:
            largest = max(largest, east.stats(topic)["backlogSize"])
            time.sleep(0.1)
        ended, messages = time.monotonic(), json.loads(load.communicate()[0])["messages"]
    east.await_replicated(topic, west)
    lag, reached = time.monotonic() - ended, messages / 1000 / (ended - begun)
    print(f"      {reached:.1f} MB/s for {seconds} s; largest backlog {largest / 1e6:.1f} MB; caught up after {lag:.2f} s")
    expect(west.stats(topic)["msgInCounter"], east.stats(topic)["msgInCounter"], "messages in the other cluster")
    assert reached >= 0.95 * megabytes and lag < 2, "replication does not keep up"


def run_case(name: str, case: Callable[[World], None], args: argparse.Namespace, root: Path) -> bool:
    # Apache Pulsar outlives the run, so the names that it sees must be new.
    world = World(args.binary, root / name, f"{name}-{os.getpid()}" if args.pulsar else name, args.pulsar)
    world.directory.mkdir()
    begun = time.monotonic()
    try:
        with world.stack:
            case(world)
    except Exception:
        print(f"FAIL  {name}\n{traceback.format_exc()}", flush=True)
        return False
    print(f"ok    {name} ({time.monotonic() - begun:.1f} s)", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--long", action="store_true", help="cut the link for 60 s")
    parser.add_argument("--etcd", help="an etcd binary; adds `takeover`, and makes `outage` use clusters")
    parser.add_argument("--pulsar", nargs=2, metavar=("URL", "HTTP"), help="a standalone Apache Pulsar on this machine")
    parser.add_argument("--benchmark", type=int, metavar="MB_PER_S", help="only check that replication keeps up with this rate")
    parser.add_argument("--seconds", type=int, default=30, help="the duration of the benchmark")
    parser.add_argument("--only", nargs="+", metavar="CASE")
    args = parser.parse_args()
    cases: dict[str, Callable[[World], None]] = {"outage": lambda world: outage(world, args.etcd, 60 if args.long else 0)}
    cases |= {case.__name__: case for case in WITH_PULSAR + ([] if args.pulsar else ONLY_GEMINGA)}
    if args.etcd and not args.pulsar:
        cases["takeover"] = lambda world: takeover(world, args.etcd)
    if args.benchmark:
        cases = {"benchmark": lambda world: benchmark(world, args.benchmark, args.seconds)}
    root = Path(tempfile.mkdtemp(prefix="geminga-replication."))
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        passed = list(pool.map(lambda name: run_case(name, cases[name], args, root), args.only or cases))
    if not all(passed):
        sys.exit(f"logs and data are in {root}")
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
