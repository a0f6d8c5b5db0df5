"""A new bookie relieves full ones. Each bookie has a small file system of its own."""

import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pulsar
import pytest

from harness.cluster import Cluster
from harness.names import TOPICS
from harness.presets import SMALL
from harness.tools import output
from harness.waiting import wait_until
from upgrade import etcd_dump

OLD, NEW = ["bookie-0", "bookie-1", "bookie-2"], "bookie-3"
# The ledgers are too small for holes, so their space is freed only by rewriting segments.
SETTINGS = SMALL | {
    "GEMINGA_BOOKIE_STORE_DISK_WARN_PERCENT": "60",
    "GEMINGA_BROKER_SERVICE_LEDGER_ENTRIES": "4",
    "GEMINGA_BROKER_REBALANCE_RATE": "6MiB",
}


@pytest.fixture
def nodes(binary, etcd, mounts, tmp_path):
    with ExitStack() as stack:
        for name, size in [*((name, "64m") for name in OLD), (NEW, "128m")]:
            (tmp_path / name).mkdir()
            output("mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(tmp_path / name))
            stack.callback(output, "umount", str(tmp_path / name))
        cluster = stack.enter_context(Cluster(binary, tmp_path, settings=SETTINGS))
        cluster.start(1)
        yield cluster


def payload(number):
    return random.Random(number).randbytes(64_000)


def of_old(nodes, field):
    return [it[field] for it in nodes.get("/admin/v2/bookies/status") if it["bookieId"] in OLD]


def publish(nodes, topic, is_enough):
    with closing(pulsar.Client(nodes.url)) as client:
        client.subscribe(topic, "keep").close()
        producer, sent = client.create_producer(topic), 0
        while not is_enough(sent):
            producer.send(payload(sent))
            sent += 1
    return sent


def fill(nodes):
    return publish(nodes, "history", lambda sent: sent % 10 == 0 and of_old(nodes, "state") == ["nearly_full"] * 3)


def read_all(nodes, sent, topic="history"):
    with closing(pulsar.Client(nodes.url)) as client:
        reader = client.create_reader(topic, pulsar.MessageId.earliest)
        assert all(reader.read_next(60_000).data() == payload(number) for number in range(sent))


def rebalance(nodes):
    nodes.start_bookie(NEW)
    wait_until(lambda: any(it and it["bytesMoved"] and it["bytesLeft"] for it in of_old(nodes, "rebalance")), "progress shows")
    wait_until(lambda: not any(of_old(nodes, "rebalance")) and of_old(nodes, "state") == ["writable"] * 3, "they are relieved")


def test_ledgers_move_to_a_new_bookie_and_can_return(nodes):
    sent = fill(nodes)
    rebalance(nodes)
    read_all(nodes, sent)

    # Only the bookie that has deleted a ledger can replace its lost copy.
    nodes.send("PUT", f"/admin/v2/{TOPICS}/history/unload")
    nodes.kill(NEW)
    wait_until(lambda: nodes.get("/admin/v2/bookies/repair")["whole"], "the ledgers are back", 120)
    nodes.kill("bookie-0")
    nodes.start_bookie("bookie-0")
    read_all(nodes, sent)
    nodes.kill("bookie-1", "bookie-2")
    read_all(nodes, sent)


def test_metadata_from_before_the_moves_loses_no_copy(nodes, monkeypatch):
    # The first topic moves first, and its only ledger is open in the snapshot.
    sent = {"early": publish(nodes, "early", lambda sent: sent == 2), "history": fill(nodes)}
    snapshot = etcd_dump.dump(nodes.etcd_url)
    nodes.send("PUT", f"/admin/v2/{TOPICS}/early/unload")
    rebalance(nodes)
    nodes.kill(*nodes.running)
    shutil.rmtree(nodes.directory / "etcd-0")
    nodes.start_etcd()
    etcd_dump.restore(nodes.etcd_url, snapshot)

    monkeypatch.setenv("GEMINGA_BROKER_CLUSTER", nodes.name)
    monkeypatch.setenv("GEMINGA_BROKER_METADATA_URL", f"etcd:{nodes.etcd_url}")
    with ThreadPoolExecutor() as pool:
        for name in [NEW, *OLD]:
            pool.submit(nodes.start_bookie, name)
            wait_until(lambda name=name: "GM-5026" in nodes.log(name), "the bookie waits")
        assert "warning" not in nodes.geminga("admin", "accept-metadata", "--yes")
    repeated = nodes.geminga("admin", "accept-metadata", "--yes")
    nodes.start_broker("broker-0")
    for topic, count in sent.items():
        read_all(nodes, count, topic)
    wait_until(lambda: nodes.get("/admin/v2/bookies/repair")["whole"], "all ledgers are fully replicated")
    nodes.kill("bookie-1", "bookie-2")
    read_all(nodes, sent["history"])
    assert "corrected 0 " in repeated
