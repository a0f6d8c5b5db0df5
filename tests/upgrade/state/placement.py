"""A preferred zone and a non-persistent topic. In a cluster, also a rack, a failure domain and an isolation policy."""

from harness.cluster import Cluster
from harness.rest import request

from .. import traffic
from ..deployment import BOOKIES, Deployment
from .catalog import assert_unchanged

FAILOVER = {"policy_type": "min_available", "parameters": {"min_limit": "1", "usage_threshold": "100"}}


def write(server: Deployment, name: str) -> dict[str, object]:
    namespace = traffic.create_namespace(server, name)
    values: dict[str, object] = {f"namespaces/{namespace}/preferredZone": "zone-a"}
    if isinstance(server.nodes, Cluster):
        cluster = f"clusters/{server.nodes.name}"
        isolation = {"namespaces": ["reserved/.*"], "primary": ["reserved-.*"], "secondary": [], "auto_failover_policy": FAILOVER}
        values |= {f"bookies/racks-info/{bookie}?group=default": {"rack": f"rack-of-{bookie}"} for bookie in BOOKIES}
        values[f"namespaces/{namespace}/persistence/bookieAffinity"] = {"bookkeeperAffinityGroupPrimary": "default"}
        values[f"{cluster}/failureDomains/{name}"] = {"brokers": ["broker.invalid:8080"]}
        values[f"{cluster}/namespaceIsolationPolicies/{name}"] = isolation
    for path, value in values.items():
        server.rest("POST", path, value)
    server.rest("PUT", f"non-persistent/{namespace}/events")
    return {path: server.rest("GET", path) for path in values}


def after_upgrade(server: Deployment, name: str, saved: dict[str, object]) -> None:
    if isinstance(server.nodes, Cluster):
        server.rest("POST", f"clusters/{server.nodes.name}/failureDomains/{name}-new", {"brokers": []})
    traffic.send(server, f"{name}/main/orders", "new")
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: dict[str, object]) -> None:
    assert_unchanged(server, saved)
    assert request(server.http, "PUT", f"/admin/v2/non-persistent/{name}/main/events")[0] == 409
