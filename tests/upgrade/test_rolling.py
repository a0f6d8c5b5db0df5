"""Upgrades a cluster under load, one node at a time, then raises the cluster level and splits bundles.

The load and its checks are those of e2e/cluster/faults.py: no acknowledged record may be lost, changed or reordered, and no
message may return after its acknowledgement got a receipt. Subscriptions without consumers must keep their exact positions.
The other protocols get the load of protocol_load.py. A first upgrade is rolled back.
"""

import argparse
import contextlib
import functools
import itertools
import re
from collections.abc import Callable

import pulsar
import pytest

from e2e.cluster.workload import NodesWorkload, log
from harness.cluster import CLUSTER, Cluster
from harness.names import NAMESPACE
from harness.presets import SMALL_FILES, write_config
from harness.waiting import wait_until

from . import traffic
from .protocol_load import ProtocolLoad
from .releases import RELEASES

# Enough topics to have some in both halves of most bundles.
IDLE_TOPICS = [f"{NAMESPACE}/idle-{number}" for number in range(24)]


class Upgrade(NodesWorkload):
    def __init__(self, args: argparse.Namespace, nodes: Cluster) -> None:
        super().__init__(args, nodes)
        self.pending: list[str] = []

    def check_idle_subscriptions(self, stage: str) -> None:
        """Each must deliver exactly its pending messages and some new ones. Leaves gaps by acknowledging every second one."""
        new = [f"{stage} {number}" for number in range(8)]
        expected = self.pending + new
        self.pending = expected[1:-1:2] + new[-1:]
        with traffic.connect(self.url) as client:
            for topic in IDLE_TOPICS:
                traffic.publish(client, topic, new)
                received = self.consume(client, topic)
                assert received == expected, f"{topic} {stage}: expected {expected}, got {received}"
                # These acknowledgements have no receipts, so they may be dropped. Repeat them until they are stored.
                wait_until(functools.partial(self.is_stored, client, topic), f"the acknowledgements on {topic} are stored")

    def is_stored(self, client: pulsar.Client, topic: str) -> bool:
        """Returns whether only the pending messages are delivered after the topic is loaded again."""
        try:
            self.nodes.rest("broker-0", "PUT", f"{traffic.rest_path(topic)}/unload")
        except AssertionError as error:
            log(str(error))
            return False
        return self.consume(client, topic) == self.pending

    def consume(self, client: pulsar.Client, topic: str) -> list[str]:
        """Returns the first deliveries of the idle subscription, and acknowledges those that are not to stay pending."""
        with contextlib.closing(client.subscribe(f"persistent://{topic}", "idle")) as consumer:
            messages = traffic.receive_through(consumer.receive, self.pending[-1])
            for message in messages:
                if message.data().decode() not in self.pending:
                    consumer.acknowledge(message)
        return list(dict.fromkeys(message.data().decode() for message in messages))

    def cluster_level(self, *flags: str) -> str:
        text = f'[broker]\ncluster = "{CLUSTER}"\n[broker.metadata]\nurl = "etcd:{self.nodes.etcd_url}"\n'
        return self.nodes.geminga("admin", "cluster-level", "--config", str(write_config(self.nodes.directory, text)), *flags)

    def levels(self) -> list[int]:
        """Returns the level of the cluster, and the highest that the build supports."""
        return [int(level) for level in re.findall(r"level (\d+)", self.cluster_level().splitlines()[0])]

    def prepare(self) -> None:
        """Gives every broker a bundle."""
        topics = {self.nodes.bundle(topic, "broker-0"): topic for topic in (name.rsplit("/", 1)[1] for name in IDLE_TOPICS)}
        for topic, broker in zip(topics.values(), itertools.cycle(self.nodes.names("broker"))):
            self.nodes.owner(topic, broker)
        for topic in IDLE_TOPICS:
            self.nodes.rest("broker-0", "PUT", traffic.rest_path(topic))
            self.nodes.rest("broker-0", "PUT", f"{traffic.rest_path(topic)}/subscription/idle")

    def replace(self, action: str, binary: str, names: list[str], check: Callable[[], None]) -> None:
        nodes = self.nodes
        nodes.binary = binary
        for name in names:
            with self.event(f"{action} {name}"):
                nodes.terminate(name)
                self.await_receipts()
                (nodes.start_broker if name.startswith("broker") else nodes.start_bookie)(name)
            check()
            if name == "broker-1":
                self.check_idle_subscriptions(f"with brokers of both releases ({action})")

    def run_protocols(self, binary: str, old_level: int) -> None:
        nodes, old_binary = self.nodes, self.nodes.binary
        bookies, brokers = nodes.names("bookie"), nodes.names("broker")
        self.check_idle_subscriptions("at the start")
        with ProtocolLoad(nodes) as load:
            self.replace("try", binary, bookies + brokers, load.check)
            self.replace("roll back", old_binary, brokers[:1], load.check)
            # Each release now owns everything once, with clients on the other.
            for owner in brokers[:2]:
                self.move_all(owner)
                load.check()
            self.replace("roll back", old_binary, brokers[1:] + bookies, load.check)
            self.run(binary, old_level, load.check)
            # A move opens all streams again, in the formats of the new level.
            for owner in brokers[:2]:
                self.move_all(owner)
                load.check()

    def move_all(self, owner: str) -> None:
        with self.event(f"move all bundles to {owner}"):
            for source in set(self.nodes.names("broker")) - {owner}:
                for bundle in self.nodes.owned_bundles(source):
                    self.nodes.move(bundle, source, owner)

    def run(self, binary: str, old_level: int, check: Callable[[], None] = lambda: None) -> None:
        nodes = self.nodes
        self.check_idle_subscriptions("before the upgrade")
        self.replace("upgrade", binary, nodes.names("bookie") + nodes.names("broker"), check)
        with self.event("raise the cluster level"):
            level, supported = self.levels()
            assert level == old_level, "the level changed before it was raised"
            self.cluster_level("--raise")
            assert self.levels() == [supported, supported]
        check()
        for bundle in sorted({nodes.bundle(partition, "broker-0") for partition in self.partitions}):
            with self.event(f"split {bundle}"):
                nodes.split(bundle, self.dice.choice(nodes.names("broker")))
        self.check_idle_subscriptions("after the splits")


@pytest.mark.long
def test_rolling_upgrade(binary, etcd, scenario_consumer, audit, seed, tmp_path):
    release = RELEASES[-1]
    with Cluster(release.binary(), tmp_path, etcd, settings=SMALL_FILES, broker_ports=release.ports) as nodes:
        nodes.start(brokers=3)
        upgrade = Upgrade(argparse.Namespace(consumer=scenario_consumer, audit=audit, rate=100, seed=seed), nodes)
        upgrade.prepare()
        with upgrade.running():
            upgrade.run_protocols(binary, release.level)
        upgrade.check_idle_subscriptions("after kill -9 of all brokers")
    print(f"figure: rolling upgrade from {release}: {len(upgrade.writer.acked)} acknowledged: 0 violations")
