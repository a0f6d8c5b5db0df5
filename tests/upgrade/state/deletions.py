"""A namespace in its second incarnation, and one that was deleted just before the kill.

In the cluster the bookies are suspended during that deletion, so its tombstone and its state remain.
"""

from signal import SIGSTOP

from e2e.amqp.clients import Amqp
from harness.cluster import Cluster

from ..deployment import BOOKIES, Deployment


def create(server: Deployment, namespace: str, exchange: str) -> None:
    server.rest("PUT", f"namespaces/public/{namespace}")
    with Amqp(server.addresses["amqp"]) as amqp:
        amqp.channel(virtual_host=f"public/{namespace}").exchange_declare(exchange, durable=True)


def exchanges(server: Deployment, namespace: str) -> list[str]:
    listed = server.rest("GET", f"namespaces/public/{namespace}/amqpExchanges")
    return [exchange["name"] for exchange in listed if not exchange["name"].startswith("amq.")]


def write(server: Deployment, name: str) -> None:
    for namespace in (f"{name}-renewed", f"{name}-deleted"):
        create(server, namespace, "first")
    server.rest("DELETE", f"namespaces/public/{name}-renewed")
    create(server, f"{name}-renewed", "second")


def before_kill(server: Deployment, name: str, saved: None) -> None:
    """Nothing can be stored after this."""
    if isinstance(server.nodes, Cluster):
        for bookie in BOOKIES:
            server.nodes.signal(bookie, SIGSTOP)
    server.rest("DELETE", f"namespaces/public/{name}-deleted")


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    assert exchanges(server, f"{name}-renewed") == ["second"]
    server.rest("DELETE", f"namespaces/public/{name}-renewed")
    for namespace in (f"{name}-renewed", f"{name}-deleted"):
        create(server, namespace, "new")


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert [exchanges(server, f"{name}-{suffix}") for suffix in ("renewed", "deleted")] == [["new"], ["new"]]
