"""The clients and checks of `faults.py` on a cluster of several brokers, for the elastic scenario and the rolling upgrade."""

import argparse
import contextlib
import sys
import time
from collections.abc import Iterator

from harness.cluster import Cluster
from harness.waiting import wait_until

from .faults import WRITING_WITHIN, Workload
from .service_address import ServiceAddress

BEGUN = time.monotonic()


def log(text: str) -> None:
    print(f"{time.monotonic() - BEGUN:6.1f} s {text}", file=sys.stderr, flush=True)


class NodesWorkload(Workload):
    PARTITIONS = 8

    def __init__(self, args: argparse.Namespace, nodes: Cluster) -> None:
        super().__init__(args, args.seed, log, nodes.directory)
        self.nodes, self.address = nodes, ServiceAddress(nodes)
        self.partitions = [f"{self.topic}-partition-{number}" for number in range(self.PARTITIONS)]
        self.killed: list[str] = []

    def etcd_url(self) -> str:
        return self.nodes.http_url("etcd-0")

    def kill_brokers(self) -> None:
        self.killed = self.nodes.names("broker")
        self.nodes.kill(*self.killed)

    def start_brokers(self) -> None:
        for name in self.killed:
            self.nodes.start_broker(name)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the clients, and checks all that they saw when the block ends."""
        log(f"seed {self.seed}")
        self.open(self.address.url, self.nodes.http_url("broker-0"))
        try:
            self.await_receipts()
            yield
            self.close()
        finally:
            self.writer.stopping.set()
            self.consumer.process.kill()
        assert not self.bad, self.bad

    def await_receipts(self) -> None:
        """Publishes for another second, and waits until all records so far are acknowledged and all nodes still run."""
        time.sleep(1)
        sent = range(len(self.writer.records))

        def all_have_receipts() -> bool:
            assert not self.writer.failed, f"sends have failed: {self.writer.failed[:3]}"
            return all(index in self.writer.acked for index in reversed(sent))

        wait_until(all_have_receipts, "all records have a receipt", WRITING_WITHIN)
        for name in self.nodes.running:
            self.nodes.assert_running(name)

    @contextlib.contextmanager
    def event(self, name: str) -> Iterator[None]:
        """Surrounds a change to the cluster. Publishing must work again after it."""
        self.epoch()
        log(name)
        yield
        self.await_receipts()
        log(f"  done: {len(self.writer.acked)} acknowledged, {self.match_rate_to_consumers()}")
