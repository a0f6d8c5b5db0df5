"""The program of docs/guides/telemetry.md."""

import guides
from protocols.servers import BROKERS, Cluster


def test_telemetry(stable_cluster: Cluster) -> None:
    arguments = [stable_cluster.addresses[0], stable_cluster.bootstrap, stable_cluster.http_url(BROKERS[0])]
    status, output = guides.run("telemetry.py", arguments)
    assert status == 0, output
