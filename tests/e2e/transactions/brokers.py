"""The cluster of the transfers and of the Flink job."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import Cluster
from harness.names import NAMESPACE
from harness.presets import SMALL

PARTITIONS = 4
COORDINATOR = "persistent/pulsar/system/transaction_coordinator_assign-partition-0"


@contextmanager
def two_brokers(binary: str, etcd: str, directory: Path, topics: list[str]) -> Iterator[Cluster]:
    """Runs a cluster with a spare bookie, and creates partitioned topics with deduplication and unlimited retention."""
    with Cluster(binary, directory, etcd, bookies=4, settings=SMALL) as nodes:
        nodes.start(brokers=2)
        for policy, value in ("deduplication", True), ("retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}):
            nodes.rest("broker-0", "POST", f"/admin/v2/namespaces/{NAMESPACE}/{policy}", value)
        for topic in topics:
            nodes.rest("broker-0", "PUT", f"/admin/v2/persistent/{NAMESPACE}/{topic}/partitions", PARTITIONS)
        yield nodes


def service_url(nodes: Cluster) -> str:
    return "pulsar://" + ",".join(nodes.address(name, "pulsar") for name in nodes.names("broker"))


def coordinator_owner(nodes: Cluster) -> str:
    url = nodes.rest("broker-0", "GET", f"/lookup/v2/topic/{COORDINATOR}")["brokerUrl"]
    return next(name for name in nodes.names("broker") if url.endswith(f":{nodes.ports[name, 'pulsar']}"))
