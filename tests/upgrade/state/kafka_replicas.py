"""Geo-replicated copies of Kafka's batches, which are marked because a batch has several keys."""

from e2e.kafka.clients import Kafka, Record, sasl_plain
from harness.waiting import wait_until

from .. import traffic
from ..deployment import PEER_NAME, Deployment, Endpoints


def records(end: int) -> list[Record]:
    return [Record(b"key-%d" % (number % 2), b"%d" % number, (), 1000 + number) for number in range(end)]


def clients(site: Endpoints, name: str) -> Kafka:
    return Kafka(site.addresses["kafka"], **sasl_plain(f"{name}/main"))


def extend(server: Deployment, name: str, end: int) -> None:
    """Publishes four records on the peer, and reads all copies."""
    with clients(server.peer, name) as source, clients(server, name) as replica:
        source.write("orders", records(end)[-4:])
        wait_until(lambda: replica.read("orders") == records(end), "the records are replicated")


def write(server: Deployment, name: str) -> None:
    """`replication` has registered the clusters."""
    for site in (server, server.peer):
        namespace = traffic.create_namespace(site, name, retention_policies=traffic.FOREVER)
        site.rest("PUT", f"persistent/{namespace}/orders/partitions", 1)
    server.peer.rest("POST", f"namespaces/{namespace}/replication", [traffic.cluster_name(server), PEER_NAME])
    extend(server, name, 4)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    extend(server, name, 8)


def after_restart(server: Deployment, name: str, saved: None) -> None:
    extend(server, name, 12)
