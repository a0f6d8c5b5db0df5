"""Measures the storage class `object`: one broker and etcd, on a real S3 server whose PUTs take 100 ms longer."""

import argparse
import json
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from statistics import median, quantiles
from unittest import mock

from e2e.object_class.store import Store, slow_store
from harness import tools
from harness.cluster import BROKERS, Cluster
from harness.object_class import object_class
from harness.processes import scratch
from harness.rest import metric

from . import apache_kafka, machine

WARM_UP_S = 5


def counters(cluster: Cluster, store: Store) -> Counter[str]:
    counts = Counter(store.proxy.seen)
    counts["log objects"] = int(sum(metric(cluster.http, "geminga_wal_log_objects_total")))
    return counts


@contextmanager
def timed_puts(store: Store) -> Iterator[list[float]]:
    """Collects the milliseconds that the store takes for the PUT of each log object, with the added delay."""
    times, handle = [], store.proxy.handle

    def timed(request: BaseHTTPRequestHandler) -> None:
        start = time.monotonic()
        handle(request)
        if "/log/" in request.path and request.command == "PUT":
            times.append(1000 * (time.monotonic() - start))

    with mock.patch.object(store.proxy, "handle", timed):
        yield times


def fixed_rate(cluster: Cluster, store: Store, topics: int, mb_per_second: float, seconds: int, size: int) -> str:
    produce = ("perf", "produce", f"--url={cluster.url}", f"--topic=load-{topics}", f"--topics={topics}", "--max-pending=100000")
    cluster.geminga(*produce, f"--messages={topics}", "--rate=0")
    before, cpu, start = counters(cluster, store), machine.cpu_seconds(cluster.pid(BROKERS[0])), time.monotonic()
    load = (f"--rate={int(mb_per_second * 1e6 / size)}", f"--warmup={WARM_UP_S}", f"--duration={seconds}", "--batch-delay-ms=10")
    with timed_puts(store) as puts:
        report = json.loads(tools.output(cluster.binary, *produce, *load, f"--size={size}", "--json").splitlines()[-1])
    elapsed, latency = time.monotonic() - start, report["latency_ms"]
    requests = ", ".join(f"{kind} {count / elapsed:.1f}" for kind, count in sorted((counters(cluster, store) - before).items()))
    cores = (machine.cpu_seconds(cluster.pid(BROKERS[0])) - cpu) / elapsed
    return (
        f"{topics} topics, {size} B, {report['megabytes_per_second']:.1f} MB/s, {report['failed']} failed: "
        f"p50 {latency['p50']:.0f} ms, p99 {latency['p99']:.0f} ms; "
        f"PUT p50 {median(puts):.0f} ms, p99 {quantiles(puts, n=100, method='inclusive')[-1]:.0f} ms; "
        f"broker {cores:.2f} cores; per second: {requests}"
    )


def pulsar_producer(cluster: Cluster, seconds: int) -> str:
    rate = float(
        tools.output(tools.java(), "-cp", tools.java_classpath(), "DefaultProducer", cluster.url, str(seconds)).split()[-1]
    )
    return f"Pulsar's Java producer: {rate * 1024 / 1e6:.1f} MB/s"


def kafka_producer(cluster: Cluster, messages: int, *settings: str) -> str:
    load = ("--topic", "default-producer-kafka", "--num-records", str(messages), "--record-size", "1024", "--throughput", "-1")
    properties = ("--producer-props", f"bootstrap.servers={cluster.address(BROKERS[0], 'kafka')}", *settings)
    text = tools.output(*apache_kafka.java(), "org.apache.kafka.tools.ProducerPerformance", *load, *properties)
    rate = float(re.findall(r"([0-9.]+) records/sec", text)[-1])
    return f"Kafka's Java producer, {' '.join(settings) or 'defaults'}: {rate * 1024 / 1e6:.2f} MB/s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--mb-per-second", type=float, default=50)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--size", type=int, default=1024, help="of a message, in bytes")
    args = parser.parse_args()
    with scratch() as root, slow_store(root / "s3") as store:
        settings, ports = object_class("broker", root, store.url), ["pulsar", "http", "kafka"]
        with Cluster(args.binary, root, bookies=0, settings=settings, broker_ports=ports) as cluster:
            cluster.start(1)
            for topics in (10, 1000):
                print(fixed_rate(cluster, store, topics, args.mb_per_second, args.seconds, args.size), flush=True)
            print(pulsar_producer(cluster, 10), flush=True)
            print(kafka_producer(cluster, 5000), flush=True)
            print(kafka_producer(cluster, 300_000, "batch.size=1000000", "linger.ms=25"), flush=True)
            print(f"Peak memory of the broker: {machine.proc_megabytes(f'{cluster.pid(BROKERS[0])}/status', 'VmHWM'):.0f} MB")


if __name__ == "__main__":
    main()
