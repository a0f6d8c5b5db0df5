"""Measures the throughput of a tenant that offers ten times its publish quota. It should be within 10 % of the quota.

Use a `dist` build on an idle machine. The script prints the figure and does not fail if the target is missed.
"""

import argparse
import contextlib
import http.client
import json
import os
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

    def produce(self, tenant: str, rate: float, seconds: float, *options: str) -> Any:
        """Runs `geminga perf produce`, and returns its report."""
        command = [self.binary, "perf", "produce", "--json", "--url", self.url, "--topic", f"{tenant}/ns/load", *options]
        command += ["--size", str(MESSAGE_BYTES), "--rate", str(rate), "--duration", str(seconds), f"--warmup={WARMUP_SECONDS}"]
        return json.loads(subprocess.check_output(command, timeout=WARMUP_SECONDS + seconds + 120))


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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--etcd", help="an etcd binary; with it, a cluster of three bookies replaces the standalone server")
    parser.add_argument("--config", type=os.path.abspath, help="the server's configuration file")
    parser.add_argument("--seconds", type=float, default=10, help="the length of the measurement")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="geminga-quotas.") as directory, start(args, directory) as target:
        measure_quota(target, args.seconds)


if __name__ == "__main__":
    main()
