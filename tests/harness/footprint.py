"""What a cluster asks of its first etcd member."""

from base64 import b64decode, b64encode

from .cluster import Cluster
from .rest import call, metric


def etcd_bytes(cluster: Cluster) -> float:
    """Returns the bytes that etcd has received from its clients and sent to them."""
    url = cluster.http_url("etcd-0")
    return sum(metric(url, "etcd_network_client_grpc_(?:received|sent)_bytes_total"))


def open_ledgers(cluster: Cluster) -> int:
    """Counts the ledgers that have a record of their own: those that are open or wait for repair."""
    first, end = (b64encode(f"/geminga/{cluster.name}/v1/l{last}".encode()).decode() for last in "/0")
    query = {"key": first, "range_end": end, "count_only": True}
    return int(call(cluster.http_url("etcd-0"), "POST", "/v3/kv/range", query).get("count", 0))


def keys(cluster: Cluster) -> list[str]:
    """Returns the cluster's keys, without their common prefix."""
    query = {"key": "AA==", "range_end": "AA==", "keys_only": True}
    items = call(cluster.http_url("etcd-0"), "POST", "/v3/kv/range", query)["kvs"]
    return [b64decode(item["key"]).decode().removeprefix(f"/geminga/{cluster.name}/v1/") for item in items]
