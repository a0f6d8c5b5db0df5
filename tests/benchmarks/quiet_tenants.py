"""Measures what quiet tenants cost on two brokers, three bookies and etcd.

tests/py benchmarks.quiet_tenants BINARY [--tenants 1000 10000] [--topics 10]

One cluster grows through the given sizes. Each tenant has one namespace with four bundles, and each topic has a subscription
with one unread message. The brokers' idle timeout is shortened, so that the run does not wait ten minutes for it. etcd runs
without fsync. At each size, the benchmark measures a quiet period, the operator's pages, and the cost of more tenants.
"""

import argparse
import asyncio
import os
import time
from pathlib import Path

from harness import footprint
from harness.cluster import BROKERS, Cluster
from harness.presets import variables
from harness.processes import scratch
from harness.rest import get_text
from harness.waiting import wait_until

from .bulk_client import Client, timed
from .machine import proc_megabytes

CONCURRENCY = 32
PAGES = ["/metrics", "/admin/v2/doctor", "/console/", "/console/tenants", "/console/topics?namespace=t0/n", "/console/brokers"]
# Usage reports are written within this time, and the allocator returns freed memory.
SETTLE_S = 15


async def add_tenants(cluster: Cluster, numbers: range, topics: int) -> None:
    client, remaining = Client(cluster.url), iter(numbers)

    def create(tenant: str) -> None:
        cluster.rest(BROKERS[1], "PUT", f"/admin/v2/tenants/{tenant}", {"allowedClusters": [cluster.name]})
        cluster.rest(BROKERS[1], "PUT", f"/admin/v2/namespaces/{tenant}/n")

    async def work() -> None:
        for number in remaining:
            await asyncio.to_thread(create, f"t{number}")
            await asyncio.gather(*(client.publish(f"persistent://t{number}/n/topic-{n}", True, "s") for n in range(topics)))

    await timed(work, CONCURRENCY)
    for connection in client.connections.values():
        connection.result().transport.close()


def cpu_seconds(cluster: Cluster) -> dict[str, float]:
    def of(name: str) -> float:
        fields = Path(f"/proc/{cluster.pid(name)}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    return {role: sum(map(of, cluster.names(role))) for role in ("broker", "bookie", "etcd")}


def grow(cluster: Cluster, numbers: range, options: argparse.Namespace) -> float:
    """Adds tenants and waits until they are quiet. Returns the CPU-milliseconds of all servers per tenant."""
    before = sum(cpu_seconds(cluster).values())
    asyncio.run(add_tenants(cluster, numbers, options.topics))

    def is_closed() -> bool:
        time.sleep(1)
        return footprint.open_ledgers(cluster) == 0

    wait_until(is_closed, "all ledgers are closed", 600 + 20 * options.idle_s)
    return 1000 * (sum(cpu_seconds(cluster).values()) - before) / max(len(numbers), 1)


def broker_memory(cluster: Cluster) -> str:
    resident, heap = (
        sum(proc_megabytes(f"{cluster.pid(name)}/status", field) for name in BROKERS) for field in ("VmRSS", "RssAnon")
    )
    return f"{resident:.0f} MB, of which {heap:.0f} MB are not backed by a file"


def measure_quiet(cluster: Cluster, seconds: float) -> None:
    time.sleep(SETTLE_S)
    traffic, before = footprint.etcd_bytes(cluster), cpu_seconds(cluster)
    time.sleep(seconds)
    shares = {role: 100 * (used - before[role]) / seconds for role, used in cpu_seconds(cluster).items()}
    parts = ", ".join(f"{role} {share:.2f}" for role, share in shares.items())
    print(f"  quiet CPU: {sum(shares.values()):.2f} % of a core ({parts})")
    print(f"  etcd traffic: {(footprint.etcd_bytes(cluster) - traffic) * 60 / seconds / 1e6:.3f} MB a minute")
    print(f"  memory of both brokers: {broker_memory(cluster)}")


def measure_pages(cluster: Cluster, topics: int) -> None:
    for path in PAGES:
        begun = time.monotonic()
        size = len(get_text(cluster.http + path))
        print(f"  first request of {path}: {time.monotonic() - begun:.2f} s, {size / 1e6:.2f} MB")
    activity = cluster.get("/admin/v2/overview")["activity"]
    assert activity["backlog"] == topics, f"the overview lacks messages: {activity}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--tenants", type=int, nargs="+", default=[1000, 10_000], help="the sizes to measure at")
    parser.add_argument("--topics", type=int, default=10, help="topics per tenant")
    parser.add_argument("--sample", type=int, default=200, help="the last tenants of each size, whose cost is measured")
    parser.add_argument("--idle-s", type=int, default=2, help="the brokers' idle timeout")
    parser.add_argument("--quiet-s", type=float, default=60, help="the length of the quiet period")
    options = parser.parse_args()
    os.environ["ETCD_UNSAFE_NO_FSYNC"] = "true"
    settings = variables("broker_service", idle_timeout_ms=str(1000 * options.idle_s))
    with scratch() as root, Cluster(options.binary, root, settings=settings, broker_ports=("pulsar", "http", "kafka")) as cluster:
        cluster.start(len(BROKERS))
        count = 0
        for size in sorted(options.tenants):
            begun, sample = time.monotonic(), range(max(count, size - options.sample), size)
            grow(cluster, range(count, sample.start), options)
            cost, count = grow(cluster, sample, options), size
            print(f"{size} tenants, {size * options.topics} topics, set up in {time.monotonic() - begun:.0f} s")
            print(f"  one more tenant, from its creation until it is quiet: {cost:.1f} CPU-ms", flush=True)
            measure_quiet(cluster, options.quiet_s)
            measure_pages(cluster, size * options.topics)


if __name__ == "__main__":
    main()
