"""Measures what a topic's history costs in etcd, and the time to open and search it.

tests/py benchmarks.long_history BINARY [--ledgers 100000] [--backlog 3000] [--old BINARY_0_2]
"""

import argparse
import os
import random
import statistics
import tempfile
import time
from pathlib import Path

from e2e.tiering.history import History, fsck, history_cluster, offline, stored
from harness.cluster import Cluster
from harness.presets import variables
from harness.rest import call, metric
from harness.waiting import wait_until

ROUNDS = 15
NEW_LEDGERS = 64
LIMIT_S = 3600


def sent_to_etcd(cluster: Cluster) -> float:
    return metric(cluster.etcd_url, "etcd_network_client_grpc_received_bytes_total")[0]


def etcd_megabytes(cluster: Cluster) -> float:
    return metric(cluster.etcd_url, "etcd_mvcc_db_total_size_in_bytes")[0] / 1e6


def drop_revisions(cluster: Cluster) -> None:
    """Leaves etcd as if the ledgers had been written over months, and not within its hour of history."""
    revision = call(cluster.etcd_url, "POST", "/v3/kv/range", {"key": "AA=="})["header"]["revision"]
    before = etcd_megabytes(cluster)
    call(cluster.etcd_url, "POST", "/v3/kv/compaction", {"revision": revision, "physical": True})
    call(cluster.etcd_url, "POST", "/v3/maintenance/defragment", {})
    print(f"writing the ledgers took {before:.0f} MB of etcd; offloading starts at {etcd_megabytes(cluster):.0f} MB")


def restart(cluster: Cluster, **offload: str) -> None:
    cluster.settings |= variables("broker_offload", **offload)
    cluster.terminate("broker-0")
    cluster.start_broker("broker-0")


def await_archived(cluster: Cluster, topic: History) -> None:
    topic.await_offloaded(LIMIT_S)
    wait_until(lambda: not stored(cluster, "ts") and not stored(cluster, "del"), "all pages are archived", LIMIT_S)


def milliseconds(topic: History, path: str) -> float:
    begun = time.monotonic()
    topic.rest("GET", path)
    return (time.monotonic() - begun) * 1000


def measure_new_ledgers(cluster: Cluster, topic: History) -> None:
    """Each ledger is opened, closed, uploaded and released alone, as on a quiet topic."""
    before, sizes = sent_to_etcd(cluster), []
    for _ in range(NEW_LEDGERS):
        topic.publish(1)
        await_archived(cluster, topic)
        sizes.append(max(stored(cluster, "t")))
    sent = (sent_to_etcd(cluster) - before) / NEW_LEDGERS
    print(f"figure: {len(topic.ids)} ledgers: at most {max(sizes) / 1e3:.1f} kB in etcd, {sent / 1e3:.1f} kB sent per new ledger")


def measure_history(binary: str, root: Path, ledgers: int) -> None:
    with history_cluster(binary, root, compound_below="1 MiB", compound_age_s="2") as cluster:
        spans = {}
        for count in (ledgers // 10, ledgers):
            topic, begun = History(cluster.url, cluster.http, f"history-{count}"), time.time()
            restart(cluster, compound_below="1 MiB")
            topic.offload()
            topic.publish(count)
            spans[topic] = (int(begun * 1000), int(time.time() * 1000))
            await_archived(cluster, topic)
            restart(cluster, compound_below="0 B")
            measure_new_ledgers(cluster, topic)
        samples: dict[tuple[str, int], list[float]] = {}
        for topic in list(spans) * ROUNDS:
            index = random.randrange(len(topic.ids))
            seeks = {"time": f"/messageid/{random.randrange(*spans[topic])}", "offset": f"/getMessageIdByIndex?index={index}"}
            for kind, path in seeks.items():
                restart(cluster)
                cluster.owner(topic.name, "broker-0")
                samples.setdefault(("open", len(topic.ids)), []).append(milliseconds(topic, "/stats"))
                samples.setdefault((f"seek by {kind}", len(topic.ids)), []).append(milliseconds(topic, path))
        for (what, count), times in sorted(samples.items()):
            print(f"figure: {count} ledgers: {what} in {statistics.median(times):.1f} ms")
        print(fsck(cluster))


def measure_backlog(binaries: tuple[str, str], root: Path, ledgers: int, kills: int | None) -> None:
    """The first binary writes the ledgers. With a number of `kills`, the broker is killed so often."""
    with history_cluster(binaries[0], root, deletion_lag_s="5") as cluster:
        topic = History(cluster.url, cluster.http)
        topic.publish(ledgers)
        if binaries[0] != binaries[1]:
            drop_revisions(cluster)
        cluster.binary = os.path.abspath(binaries[1])
        bookies = cluster.names("bookie")
        for name in ["broker-0", *bookies]:
            cluster.terminate(name)
        offline(cluster, "cluster-level", "--raise")
        for bookie in bookies:
            cluster.start_bookie(bookie)
        cluster.start_broker("broker-0")
        begun = time.monotonic()
        topic.offload()
        for number in range(kills or 0):
            cluster.kill("broker-0")
            cluster.start_broker("broker-0")
            topic.rest("GET", "/stats")
            time.sleep(random.random() * (number / 20) ** 2)
        await_archived(cluster, topic)
        seconds, size = time.monotonic() - begun, etcd_megabytes(cluster)
        assert topic.read() == list(range(ledgers))
        print(f"figure: {root.name}: {ledgers} ledgers offloaded in {seconds:.0f} s; etcd's file has {size:.0f} MB")
        print(fsck(cluster))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("binary")
    parser.add_argument("--ledgers", type=int, default=100_000, help="the long history; 0 skips it")
    parser.add_argument("--backlog", type=int, default=3000, help="the ledgers that exist when offloading starts; 0 skips it")
    parser.add_argument("--old", help="the binary of release 0.2, to write such a backlog too")
    arguments = parser.parse_args()
    cases: list[tuple[str, str | None, int | None]] = [("new", arguments.binary, None)]
    cases += [("converted under 20 kills", arguments.old, 20)]
    with tempfile.TemporaryDirectory(prefix="geminga-history-") as root:
        for ledgers in (arguments.backlog // 10, arguments.backlog):
            for name, writer, kills in cases:
                if writer and ledgers:
                    measure_backlog((writer, arguments.binary), Path(root, str(ledgers), name.replace(" ", "-")), ledgers, kills)
        if arguments.ledgers:
            measure_history(arguments.binary, Path(root, "long"), arguments.ledgers)


if __name__ == "__main__":
    main()
