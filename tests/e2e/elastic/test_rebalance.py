"""A new bookie relieves full ones. Each bookie has a small file system of its own."""

import random
from contextlib import ExitStack, closing

import pulsar
import pytest

from harness.cluster import Cluster
from harness.names import TOPICS
from harness.presets import SMALL
from harness.tools import output
from harness.waiting import wait_until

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


def test_ledgers_move_to_a_new_bookie_and_can_return(nodes):
    def of_old(field):
        return [it[field] for it in nodes.get("/admin/v2/bookies/status") if it["bookieId"] in OLD]

    def read_all():
        with closing(client.create_reader("history", pulsar.MessageId.earliest)) as reader:
            assert all(reader.read_next(60_000).data() == payload(number) for number in range(sent))

    with closing(pulsar.Client(nodes.url)) as client:
        client.subscribe("history", "keep").close()
        producer, sent = client.create_producer("history"), 0
        while sent % 10 or of_old("state") != ["nearly_full"] * 3:
            producer.send(payload(sent))
            sent += 1
        producer.close()
        nodes.start_bookie(NEW)
        wait_until(lambda: any(it and it["bytesMoved"] and it["bytesLeft"] for it in of_old("rebalance")), "progress shows")
        wait_until(lambda: not any(of_old("rebalance")) and of_old("state") == ["writable"] * 3, "the bookies are relieved")
        read_all()

        # Only the bookie that has deleted a ledger can replace its lost copy.
        nodes.send("PUT", f"/admin/v2/{TOPICS}/history/unload")
        nodes.kill(NEW)
        wait_until(lambda: nodes.get("/admin/v2/bookies/repair")["whole"], "the ledgers are back", 120)
        nodes.kill("bookie-0")
        nodes.start_bookie("bookie-0")
        read_all()
        nodes.kill("bookie-1", "bookie-2")
        read_all()
