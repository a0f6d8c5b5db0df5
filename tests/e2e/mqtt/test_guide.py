"""The program of docs/guides/telemetry.md."""

import sys

from harness.cluster import BROKERS, Cluster
from harness.processes import run
from harness.tools import GUIDES


def test_telemetry(stable_cluster: Cluster) -> None:
    arguments = [stable_cluster.addresses[0], stable_cluster.bootstrap, stable_cluster.http_url(BROKERS[0])]
    run(sys.executable, GUIDES / "telemetry.py", *arguments)
