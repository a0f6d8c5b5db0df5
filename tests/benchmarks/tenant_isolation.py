"""Measures how well tenants are isolated from each other. Both figures are ratios within one run.

quota     A tenant offers ten times its publish quota. Its throughput should be within 10 % of the quota.
fairness  A quiet tenant publishes alone, and then beside a tenant without a quota that floods the server. Its p99 latency
          beside the flood should be at most three times its p99 alone.

Use a `dist` build on an idle machine. The script prints the figures and does not fail if a target is missed.
"""

import argparse
import contextlib
import http.client
import json
import os
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

from harness.cluster import Cluster
from harness.server import Server

MESSAGE_BYTES = 1024
QUOTA_BYTES = 5_000_000
WARMUP_SECONDS = 2


class Target:
    """A running standalone server or cluster."""

    def __init__(self, binary: str, url: str, http_url: str) -> None:
        self.binary, self.url, self.http_url = binary, url, http_url

    def call(self, method: str, path: str, body: object = None) -> Any:
        with contextlib.closing(http.client.HTTPConnection(self.http_url.removeprefix("http://"), timeout=60)) as connection:
            connection.request(method, f"/admin/v2/{path}", json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status < 300, f"{method} {path}: {response.status} {text}"
        return json.loads(text) if text else None

    def create_tenant(self, tenant: str) -> None:
        self.call("PUT", f"tenants/{tenant}", {"allowedClusters": self.call("GET", "clusters")})
        self.call("PUT", f"namespaces/{tenant}/ns")

    @contextlib.contextmanager
    def producing(self, tenant: str, rate: float, seconds: float, warmup: float, *options: str) -> Iterator[dict[str, Any]]:
        """Runs `geminga perf produce`. When the block ends, waits for it and fills the yielded dictionary with its report."""
        command = [self.binary, "perf", "produce", "--json", "--url", self.url, "--topic", f"{tenant}/ns/load", *options]
        command += ["--size", str(MESSAGE_BYTES), "--rate", str(rate), "--duration", str(seconds), "--warmup", str(warmup)]
        report: dict[str, Any] = {}
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                yield report
                output, errors = process.communicate(timeout=warmup + seconds + 120)
            finally:
                process.kill()
        assert process.returncode == 0, f"perf failed for tenant {tenant}: {errors}"
        report.update(json.loads(output))

    def produce(self, tenant: str, rate: float, seconds: float, *options: str) -> dict[str, Any]:
        with self.producing(tenant, rate, seconds, WARMUP_SECONDS, *options) as report:
            pass
        return report


@contextlib.contextmanager
def start(args: argparse.Namespace, directory: str) -> Iterator[Target]:
    if args.etcd:
        cluster = Cluster(args.binary, f"{directory}/cluster", args.etcd, settings={}, config=args.config)
        try:
            cluster.up()
            yield Target(args.binary, cluster.url, cluster.http)
        finally:
            cluster.down()
    else:
        server = Server(args.binary, f"{directory}/data", args.config).start()
        try:
            yield Target(args.binary, server.url, server.http)
        finally:
            server.kill()


def measure_quota(target: Target, seconds: float) -> None:
    target.create_tenant("limited")
    target.call("POST", "tenants/limited/quota", {"publishRateInBytes": QUOTA_BYTES})
    report = target.produce("limited", 10 * QUOTA_BYTES / MESSAGE_BYTES, seconds, "--topics", "4", "--connections", "4")
    ratio = report["messages_per_second"] * MESSAGE_BYTES / QUOTA_BYTES
    print(f"quota: throughput is {ratio:.2f} times the quota (target 0.90 to 1.10); {report['failed']} sends failed")


def measure_fairness(target: Target, args: argparse.Namespace) -> None:
    target.create_tenant("quiet")
    target.create_tenant("flood")

    def quiet_p99() -> float:
        return target.produce("quiet", 1000, args.seconds, "--no-batch")["latency_ms"]["p99"]

    ratios = []
    for number in range(1, args.rounds + 1):
        alone = quiet_p99()
        rate, seconds = args.flood_mb * 1e6 / MESSAGE_BYTES, WARMUP_SECONDS + args.seconds + 1
        with target.producing("flood", rate, seconds, 0, "--max-pending", "50000") as flood:
            beside = quiet_p99()
        ratios.append(beside / alone)
        print(f"round {number}: p99 {alone:.2f} ms alone, {beside:.2f} ms beside {flood['megabytes_per_second']:.1f} MB/s")
        # Free the flood's disk space.
        target.call("DELETE", "persistent/flood/ns/load?force=true")
    print(f"fairness: the median p99 beside the flood is {statistics.median(ratios):.2f} times the p99 alone (target 3)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--etcd", help="an etcd binary; with it, a cluster of three bookies replaces the standalone server")
    parser.add_argument("--config", type=os.path.abspath, help="the server's configuration file")
    parser.add_argument("--seconds", type=float, default=10, help="the length of each measurement")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--flood-mb", type=float, default=50, help="MB/s that the flood offers; 0 means as fast as possible")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="geminga-quotas.") as directory, start(args, directory) as target:
        measure_fairness(target, args)
        measure_quota(target, args.seconds)


if __name__ == "__main__":
    main()
