"""Namespaces that are deleted and created again around an upgrade from release 0.2, a rollback and a second upgrade."""

from pathlib import Path

import pytest

from e2e.amqp.clients import Amqp
from harness import footprint
from harness.cluster import Cluster
from harness.presets import write_config
from harness.waiting import wait_until

from .releases import RELEASES

BROKER, BOOKIES = "broker-0", ["bookie-0", "bookie-1", "bookie-2"]


def change(cluster: Cluster, method: str, name: str) -> None:
    cluster.rest(BROKER, method, f"/admin/v2/namespaces/public/{name}")


def create(cluster: Cluster, name: str, exchange: str) -> None:
    change(cluster, "PUT", name)
    with Amqp(cluster.address(BROKER, "amqp")) as amqp:
        amqp.channel(virtual_host=f"public/{name}").exchange_declare(exchange, durable=True)


def exchanges(cluster: Cluster, name: str) -> list[str]:
    listed = cluster.rest(BROKER, "GET", f"/admin/v2/namespaces/public/{name}/amqpExchanges")
    return [it["name"] for it in listed if not it["name"].startswith("amq.")]


def kinds_of_keys(cluster: Cluster, name: str) -> set[str]:
    return {key.split("/")[0] for key in footprint.keys(cluster) if f"/public/{name}" in key}


def switch(cluster: Cluster, binary: str) -> None:
    cluster.terminate(BROKER)
    cluster.binary = binary
    for name in BOOKIES:
        cluster.terminate(name)
        cluster.start_bookie(name)
    cluster.start_broker(BROKER)


@pytest.mark.long
def test_only_the_state_of_deleted_namespaces_is_freed(binary: str, etcd: str, tmp_path: Path) -> None:
    old = RELEASES[1].binary()
    with Cluster(old, tmp_path, etcd, broker_ports=("pulsar", "http", "amqp")) as cluster:
        cluster.start(1)
        for name in ("kept", "abandoned", "renewed", "returned"):
            create(cluster, name, "first")
        change(cluster, "DELETE", "abandoned")
        assert "cl" in kinds_of_keys(cluster, "abandoned")

        switch(cluster, binary)
        wait_until(lambda: kinds_of_keys(cluster, "abandoned") == {"bd"}, "only the epoch counters are left")
        change(cluster, "DELETE", "renewed")
        create(cluster, "renewed", "second")
        change(cluster, "DELETE", "returned")
        assert not [key for key in footprint.keys(cluster) if key.startswith(("deleted/", "incarnation"))]

        switch(cluster, old)
        create(cluster, "returned", "third")
        expected = {"kept": ["first"], "renewed": ["second"], "returned": ["third"]}
        assert {name: exchanges(cluster, name) for name in expected} == expected

        switch(cluster, binary)
        config = write_config(tmp_path, f'broker = {{ cluster = "{cluster.name}", metadata.url = "etcd:{cluster.etcd_url}" }}')
        cluster.geminga("admin", "cluster-level", "--raise", "--config", str(config))
        wait_until(lambda: not kinds_of_keys(cluster, "abandoned"), "no key is left")
        assert {name: exchanges(cluster, name) for name in expected} == expected
