"""What listings read from etcd, its compaction by size, and the warning before its quota."""

from base64 import b64decode, b64encode

import pulsar
import pytest
from confluent_kafka.admin import AdminClient

from harness.cluster import Cluster
from harness.names import TOPICS
from harness.presets import SMALL_FILES, variables
from harness.rest import call, metric, request
from harness.waiting import wait_until

ROOT = "/geminga/local/v1/"
QUOTA = str(32 << 20)
# An unknown protobuf field of 2**18 bytes.
PADDING = b"\xfa\x7f\x80\x80\x10" + bytes(1 << 18)


@pytest.fixture(scope="module")
def nodes(binary, etcd, tmp_path_factory):
    settings = SMALL_FILES | variables("broker", metadata_quota_bytes=QUOTA)
    with Cluster(binary, tmp_path_factory.mktemp("etcd"), settings=settings, broker_ports=["pulsar", "http", "kafka"]) as cluster:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("ETCD_QUOTA_BACKEND_BYTES", QUOTA)
            cluster.start(1)
        yield cluster


def kv(nodes, verb, **fields):
    return call(nodes.etcd_url, "POST", f"/v3/kv/{verb}", {name: b64encode(value).decode() for name, value in fields.items()})


def test_names_are_listed_without_values(nodes):
    nodes.send("PUT", f"/admin/v2/{TOPICS}/long/partitions", b"4")
    client = pulsar.Client(nodes.url)
    client.create_producer("long").close()
    for index in range(4):
        nodes.send("PUT", f"/admin/v2/{TOPICS}/long-partition-{index}/unload")
    records = kv(nodes, "range", key=f"{ROOT}t/public/".encode(), range_end=f"{ROOT}t/public0".encode())["kvs"]
    assert len(records) == 4
    for record in records:
        kv(nodes, "put", key=b64decode(record["key"]), value=b64decode(record["value"]) + PADDING)

    def bytes_read(listing):
        before = metric(nodes.etcd_url, "etcd_network_client_grpc_sent_bytes_total")[0]
        assert listing()
        return metric(nodes.etcd_url, "etcd_network_client_grpc_sent_bytes_total")[0] - before

    def kafka():
        return "long" in AdminClient({"bootstrap.servers": nodes.address("broker-0", "kafka")}).list_topics(timeout=60).topics

    # Maintenance may read the records during one attempt.
    assert min(bytes_read(lambda: len(nodes.get(f"/admin/v2/{TOPICS}")) == 4) for _ in range(5)) < len(PADDING)
    assert kafka()
    client.close()


def test_history_is_compacted_by_size(nodes):
    revision = kv(nodes, "put", key=f"{ROOT}probe".encode())["header"]["revision"]
    for number in range(40):
        nodes.rest("broker-0", "PUT", "/admin/v2/namespaces/public/default/properties", {"large": f"{number:>100000}"})
    old = f'{{"key": "AA==", "revision": {revision}}}'
    wait_until(lambda: "compacted" in request(nodes.etcd_url, "POST", "/v3/kv/range", old)[1], "etcd is compacted")


def test_doctor_warns_at_half_of_the_quota(nodes):
    def severities():
        return [it["severity"] for it in nodes.get("/admin/v2/doctor")["findings"] if it["cause"].startswith("metadata_")]

    assert not severities()
    # etcd copies a page with several values at each write, so larger ones could bring its file to the critical size.
    for number in range(256):
        kv(nodes, "put", key=f"{ROOT}filler/{number}".encode(), value=bytes(1 << 16))
    wait_until(lambda: severities() == ["warning"], "doctor warns")
