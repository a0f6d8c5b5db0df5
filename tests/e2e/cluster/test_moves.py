"""The official Python client while bundles move."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pulsar

from harness.cluster import BROKERS, Cluster
from harness.presets import NO_BALANCING


def test_a_subscribe_follows_its_topic(binary: str, etcd: str, tmp_path: Path) -> None:
    def subscribe(topic: str) -> int:
        count = 0
        while not done.is_set():
            count += 1
            client.subscribe(topic, "s", consumer_type=pulsar.ConsumerType.Shared).close()
        return count

    done, quiet = Event(), pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)
    with Cluster(binary, tmp_path, etcd, settings=NO_BALANCING) as cluster:
        cluster.start(2)
        cluster.spread_bundles()
        with closing(pulsar.Client(cluster.service_url(BROKERS[0]), logger=quiet)) as client, ThreadPoolExecutor(6) as pool:
            counts = pool.map(subscribe, "abcdef")
            try:
                for _ in range(6):
                    cluster.swap_bundles()
            finally:
                done.set()
            assert all(counts)
