"""A topic with one ledger per message, in a cluster that offloads to a directory."""

import base64
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pulsar

from harness.cluster import Cluster
from harness.presets import variables
from harness.rest import call
from harness.waiting import TIMEOUT_S, wait_until

NAMESPACE = "/admin/v2/namespaces/public/default"
QUIET = pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)


@contextmanager
def history_cluster(binary: str, root: Path, **offload: str) -> Iterator[Cluster]:
    """It has one broker and unlimited retention, and its etcd does not sync."""
    (root / "bucket").mkdir(parents=True)
    offload = {"deletion_lag_s": "0", "removal_grace_s": "0", "sweep_interval_s": "1"} | offload
    settings = variables("broker_offload", url=f"file://{root}/bucket", **offload)
    settings |= variables("broker", service_ledger_entries="1", lease_ms="6000")
    with Cluster(binary, root, settings=settings, broker_ports=("pulsar", "http", "kafka")) as cluster:
        with patch.dict(os.environ, ETCD_UNSAFE_NO_FSYNC="true"):
            cluster.start_etcd()
        for number in range(cluster.bookies):
            cluster.start_bookie(f"bookie-{number}")
        cluster.start_broker("broker-0")
        call(cluster.http, "POST", f"{NAMESPACE}/retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1})
        yield cluster


def etcd_key(cluster: Cluster, path: str) -> str:
    return base64.b64encode(f"/geminga/{cluster.name}/v1/{path}".encode()).decode()


def stored(cluster: Cluster, folder: str) -> list[int]:
    """Returns the size of each etcd record in a folder such as `t`, with its key."""
    first, end = (etcd_key(cluster, folder + last) for last in "/0")
    records = call(cluster.etcd_url, "POST", "/v3/kv/range", {"key": first, "range_end": end}).get("kvs", [])
    return [len(base64.b64decode(record["key"]) + base64.b64decode(record["value"])) for record in records]


def offline(cluster: Cluster, *arguments: str) -> str:
    """Runs an admin command that reads the brokers' configuration."""
    where = variables("broker", cluster=cluster.name, metadata_url=f"etcd:{cluster.etcd_url}")
    with patch.dict(os.environ, cluster.settings | where):
        return cluster.geminga("admin", *arguments, "--role", "broker")


def fsck(cluster: Cluster) -> str:
    """It fails if there is a finding."""
    return offline(cluster, "storage", "fsck", "--verify")


class History:
    """A topic whose messages are their own numbers."""

    def __init__(self, url: str, http: str, name: str = "history") -> None:
        self.url, self.http, self.name = url, http, name
        self.ids: list[pulsar.MessageId] = []

    def client(self) -> "closing[pulsar.Client]":
        return closing(pulsar.Client(self.url, logger=QUIET))

    def rest(self, method: str, path: str, body: object = None) -> Any:
        return call(self.http, method, f"/admin/v2/persistent/public/default/{self.name}{path}", body)

    def publish(self, count: int) -> None:
        with self.client() as client:
            producer = client.create_producer(self.name, send_timeout_millis=0)
            for _ in range(count):
                self.ids.append(producer.send(b"%d" % len(self.ids), partition_key=str(len(self.ids) // 50)))

    def offload(self) -> None:
        call(self.http, "PUT", f"{NAMESPACE}/offloadThreshold", 0)

    def await_offloaded(self, timeout: float = TIMEOUT_S) -> None:
        def is_offloaded() -> bool:
            stats = self.rest("GET", "/stats")
            return bool(stats["offloadedStorageSize"] == stats["storageSize"])

        self.rest("PUT", "/unload")
        wait_until(is_offloaded, "all ledgers are offloaded", timeout)

    def read(self) -> list[int]:
        with self.client() as client:
            reader = client.create_reader(self.name, pulsar.MessageId.earliest)
            return [int(reader.read_next(TIMEOUT_S * 1000).data()) for _ in iter(reader.has_message_available, False)]
