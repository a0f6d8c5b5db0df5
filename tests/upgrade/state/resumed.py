"""An open ledger that has had two writers, because the broker was killed. Only a cluster resumes ledgers."""

from harness.cluster import Cluster

from .. import traffic
from ..deployment import Deployment


def write(server: Deployment, name: str) -> None:
    traffic.create_topic(server, name, "keep")
    traffic.send(server, f"public/default/{name}", "first writer")
    server.kill_broker()
    server.start_broker()
    traffic.send(server, f"public/default/{name}", "second writer")
    if isinstance(server.nodes, Cluster):
        assert len(server.rest("GET", f"{traffic.TOPICS}/{name}/internalStats")["ledgers"]) == 1, "the ledger was not resumed"


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    traffic.send(server, f"public/default/{name}", "new")
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert traffic.pending(server, name, "keep", "new") == ["first writer", "second writer", "new"]
