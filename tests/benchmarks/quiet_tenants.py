"""Measures what quiet tenants cost on two brokers, three bookies and etcd.

tests/py benchmarks.quiet_tenants BINARY [--tenants 1000 10000] [--topics 10]

One cluster grows through the given sizes. Each tenant has one namespace with four bundles, and each topic has a subscription
with one unread message. The brokers' idle timeout is shortened, so that the run does not wait ten minutes for it. etcd runs
without fsync. At each size, the benchmark measures the cost of more tenants, the operator's pages, and a quiet period. It
fails at the end if a figure has missed its target.
"""

import argparse
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness import footprint
from harness.cluster import BROKERS, Cluster
from harness.presets import variables
from harness.processes import scratch
from harness.rest import get_text, metric
from harness.waiting import wait_until

from . import bulk_client, machine
from .machine import proc_megabytes

CONCURRENCY = 32  # Tenants that are added at a time.
PROGRESS_TENANTS = 500
PUBLISH_TIMEOUT_S = 600
CONSOLE = ["", "tenants", "topics?namespace=t0/n", "groups?namespace=t0/n", "brokers", "bookies"]
PAGES = ["/metrics", "/admin/v2/doctor", *(f"/console/{page}" for page in CONSOLE)]
# Usage reports are written within this time, and the allocator returns freed memory.
SETTLE_S = 15
CPU_PERCENT_MAX, MEMORY_MB_MAX, ETCD_MB_MAX, COST_RATIO_MAX, PAGE_S_MAX = 2, 500, 1, 1.5, 2


def check(name: str, value: float, target: float, unit: str, detail: str = "") -> bool:
    verdict = "ok" if value <= target else "MISSED"
    print(f"  {verdict:6} {name}: {value:.2f} {unit}, at most {target}{detail and f' ({detail})'}", flush=True)
    return value <= target


def add_tenants(cluster: Cluster, numbers: range, topics: int) -> None:
    def create(number: int) -> list[str]:
        cluster.rest(BROKERS[1], "PUT", f"/admin/v2/tenants/t{number}", {"allowedClusters": [cluster.name]})
        cluster.rest(BROKERS[1], "PUT", f"/admin/v2/namespaces/t{number}/n")
        return [f"t{number}/n/topic-{n}" for n in range(topics)]

    retries = 0
    with (
        bulk_client.started(cluster.url, CONCURRENCY * topics, PUBLISH_TIMEOUT_S, "-close", "-subscription=s") as client,
        ThreadPoolExecutor(CONCURRENCY) as pool,
    ):
        for first in range(0, len(numbers), CONCURRENCY):
            group = numbers[first : first + CONCURRENCY]
            retries += client.run([topic for names in pool.map(create, group) for topic in names]).retries.total()
            if group.stop // PROGRESS_TENANTS > group.start // PROGRESS_TENANTS:
                state = f"{broker_memory(cluster, 'VmRSS'):.0f} MB in the brokers, {retries} retries"
                print(f"{time.strftime('%X')} {group.stop} tenants, {state}", flush=True)


def cpu_seconds(cluster: Cluster) -> dict[str, float]:
    roles = ("broker", "bookie", "etcd")
    return {role: sum(machine.cpu_seconds(cluster.pid(name)) for name in cluster.names(role)) for role in roles}


def cpu_since(cluster: Cluster, before: dict[str, float], scale: float) -> tuple[float, str]:
    """Returns the CPU time of all servers, and a list of each role's part."""
    parts = {role: scale * (used - before[role]) for role, used in cpu_seconds(cluster).items()}
    return sum(parts.values()), ", ".join(f"{role} {part:.2f}" for role, part in parts.items())


def grow(cluster: Cluster, numbers: range, options: argparse.Namespace) -> tuple[float, str]:
    """Adds tenants and waits until they are quiet. Returns the CPU-milliseconds per tenant."""
    before = cpu_seconds(cluster)
    add_tenants(cluster, numbers, options.topics)

    def is_closed() -> bool:
        time.sleep(1)
        return footprint.open_ledgers(cluster) == 0

    wait_until(is_closed, "all ledgers are closed", 600 + 20 * options.idle_s)
    return cpu_since(cluster, before, 1000 / max(len(numbers), 1))


def broker_memory(cluster: Cluster, field: str) -> float:
    return sum(proc_megabytes(f"{cluster.pid(name)}/status", field) for name in BROKERS)


def measure_quiet(cluster: Cluster, seconds: float) -> Iterator[bool]:
    time.sleep(SETTLE_S)
    sent, before = footprint.etcd_bytes(cluster), cpu_seconds(cluster)
    time.sleep(seconds)
    percent, parts = cpu_since(cluster, before, 100 / seconds)
    yield check("quiet CPU", percent, CPU_PERCENT_MAX, "% of a core", parts)
    yield check("etcd traffic", (footprint.etcd_bytes(cluster) - sent) * 60 / seconds / 1e6, ETCD_MB_MAX, "MB a minute")
    resident, heap, peak = (broker_memory(cluster, field) for field in ("VmRSS", "RssAnon", "VmHWM"))
    yield check("memory of both brokers", resident, MEMORY_MB_MAX, "MB", f"{heap:.0f} not backed by a file, peak {peak:.0f}")


def measure_pages(cluster: Cluster) -> Iterator[bool]:
    def fetch(url: str) -> tuple[float, int]:
        begun = time.monotonic()
        size = len(get_text(url))
        return time.monotonic() - begun, size

    for path in PAGES:
        seconds, size = max(fetch(cluster.http_url(name) + path) for name in BROKERS)
        yield check(f"{path} on the slower broker", seconds, PAGE_S_MAX, "s", f"{size / 1e6:.2f} MB")


def measure_stored(cluster: Cluster, topics: int) -> Iterator[bool]:
    backlog = cluster.get("/admin/v2/overview")["activity"]["backlog"]
    yield check("error of the overview's backlog", abs(backlog - topics), 0, "messages")
    used = sum(metric(cluster.http_url("etcd-0"), "etcd_mvcc_db_total_size_in_use_in_bytes")) / 1e6
    others = [*cluster.names("etcd"), *cluster.names("bookie")]
    memory = ", ".join(f"{name} {proc_megabytes(f'{cluster.pid(name)}/status', 'VmRSS'):.0f}" for name in others)
    print(f"  etcd stores {used:.0f} MB; memory in MB: {memory}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--tenants", type=int, nargs="+", default=[1000, 10_000], help="the sizes to measure at")
    parser.add_argument("--topics", type=int, default=10, help="topics per tenant")
    parser.add_argument("--sample", type=int, default=200, help="the last tenants of each size, whose cost is measured")
    parser.add_argument("--idle-s", type=int, default=2, help="the brokers' idle timeout")
    # etcd collects its garbage every two minutes.
    parser.add_argument("--quiet-s", type=float, default=120, help="the last size's quiet period; the others take a quarter")
    options = parser.parse_args()
    os.environ["ETCD_UNSAFE_NO_FSYNC"] = "true"
    settings = variables("broker_service", idle_timeout_ms=str(1000 * options.idle_s))
    with scratch() as root, Cluster(options.binary, root, settings=settings, broker_ports=("pulsar", "http", "kafka")) as cluster:
        cluster.start(len(BROKERS))
        count, first_cost, results = 0, 0.0, []
        for size in sorted(options.tenants):
            begun, sample = time.monotonic(), range(max(count, size - options.sample), size)
            grow(cluster, range(count, sample.start), options)
            (cost, parts), count = grow(cluster, sample, options), size
            first_cost = first_cost or cost
            print(f"{size} tenants, {size * options.topics} topics, set up in {time.monotonic() - begun:.0f} s")
            detail = f"{cost:.1f} CPU-ms: {parts}"
            results.append(check("cost of a tenant", cost / first_cost, COST_RATIO_MAX, "times that at the first size", detail))
            results += measure_pages(cluster)
            results += measure_quiet(cluster, options.quiet_s / (1 if size == max(options.tenants) else 4))
            results += measure_stored(cluster, size * options.topics)
    if not all(results):
        sys.exit(f"{results.count(False)} of {len(results)} figures missed their targets")


if __name__ == "__main__":
    main()
