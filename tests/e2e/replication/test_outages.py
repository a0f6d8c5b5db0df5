"""Publishes in two clusters while the link between them is cut and a broker is killed.

Both must end with the same messages, in order per producer.
"""

import functools
import subprocess
import threading
import time
import urllib.request

import pulsar
import pytest

from e2e.topics.context import expect
from harness.cluster import BROKERS, Cluster
from harness.presets import variables
from harness.rest import Admin
from harness.waiting import TIMEOUT_S

from .sites import Site, World, await_partitions, wait_until

pytestmark = pytest.mark.slow(1)

PARTITIONS = 4


class Publisher(threading.Thread):
    """Publishes numbered messages to one partition until it is stopped."""

    def __init__(self, site: Site, topic: str, is_batching: bool) -> None:
        super().__init__(daemon=True)
        self.topic, self.prefix = topic, f"{site.name}/{is_batching} ".encode()
        self.sent, self.confirmed, self.stopped = 0, 0, threading.Event()
        self.producer = site.client.create_producer(topic, send_timeout_millis=0, batching_enabled=is_batching)
        self.start()

    def run(self) -> None:
        while not self.stopped.wait(0.1):
            for _ in range(5 if self.sent - self.confirmed < 500 else 0):
                self.producer.send_async(b"%s%d" % (self.prefix, self.sent), self.count)
                self.sent += 1

    def count(self, result: pulsar.Result, _: pulsar.MessageId) -> None:
        self.confirmed += result == pulsar.Result.Ok

    def finish(self) -> None:
        self.stopped.set()
        self.join()


def await_progress(publishers: list[Publisher]) -> None:
    goals = [(publisher, publisher.sent + 50) for publisher in publishers]
    wait_until(lambda: all(publisher.confirmed >= goal for publisher, goal in goals), "every producer has made progress")


def start_cluster(world: World, name: str) -> Site:
    """Three bookies and two brokers behind one address. A crash kills the second broker, as an owner of `t`."""
    settings = variables("broker", relay="true", lease_ms="10000", service_replication_name=name, service_ledger_entries="1000")
    cluster = world.stack.enter_context(Cluster(world.binary, world.directory / name, settings=settings))
    cluster.start(brokers=0)
    first, second = map(cluster.start_broker, BROKERS)
    admin = Admin(first.http)

    def crash() -> None:
        partition, broker = f"persistent/{world.namespace}/t-partition-0", second.http.removeprefix("http://")
        if admin("GET", f"{partition}/stats")["ownerBroker"] != broker:
            with urllib.request.urlopen(f"{first.http}/lookup/v2/topic/{partition}/bundle") as response:
                bundle = response.read().decode().strip('"')
            admin("PUT", f"namespaces/{world.namespace}/{bundle}/unload?destinationBroker={broker}")
        expect(admin("GET", f"{partition}/stats")["ownerBroker"], broker, "the owner")
        cluster.kill(second.name)

    return world.site([first.url, second.url], admin, crash)


def test_outage(world: World, topology: str, long: bool) -> None:
    sites = east, west = world.pair(functools.partial(start_cluster, world) if topology == "cluster" else None)
    east.admin("PUT", f"persistent/{world.namespace}/t/partitions", PARTITIONS)
    await_partitions(west, f"{world.namespace}/t", PARTITIONS)
    topics = [f"{world.namespace}/t-partition-{index}" for index in range(PARTITIONS)]
    publishers = [Publisher(site, topic, batching) for site in sites for topic in topics for batching in (False, True)]
    for publisher in publishers:
        world.stack.callback(publisher.finish)
    await_progress(publishers)
    for site in sites:
        site.link.cut()
    time.sleep(60 if long else 0)
    await_progress(publishers)
    east.await_cause(topics[0], "replication_unreachable")
    for source, target in (sites, sites[::-1]):
        assert all(source.replicator(topic, target)["replicationBacklog"] >= 50 for topic in topics), "the link is not cut"
    for site in sites:
        site.link.restore()
    for source, target in (sites, sites[::-1]):
        wait_until(lambda a=source, b=target: a.replicator(topics[0], b)["connected"], "replication has resumed")
    for site in sites:
        if site.crash:
            site.crash()
        await_progress(publishers)
    for publisher in publishers:
        publisher.finish()
    wait_until(lambda: all(it.confirmed == it.sent for it in publishers), "all sends have a receipt")
    for topic in topics:
        east.await_replicated(topic, west)
        west.await_replicated(topic, east)
        for site in sites:
            contents = site.contents(topic)
            for publisher in (it for it in publishers if it.topic == topic):
                found = [int(it.split()[1]) for it in contents if it.startswith(publisher.prefix)]
                expect(found, list(range(publisher.sent)), f"messages of {publisher.prefix!r} in {topic} of {site.name}")
    print(f"      both clusters have the same {sum(it.sent for it in publishers)} messages", flush=True)


@pytest.mark.only_geminga
def test_removing_a_cluster_counts_what_it_has_not_got(world: World) -> None:
    east, west = world.pair()
    topic = world.topic(east)
    west.link.cut()
    east.publish(topic, [b"waits"] * 4)
    command = [world.binary, "admin", "namespaces", "policies", "set", world.namespace, "replication", east.name]
    command += ["--http", east.admin.url]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 1 and "drop 4 messages" in done.stderr, done.stdout + done.stderr
    west.link.restore()
    east.await_replicated(topic, west)
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=TIMEOUT_S)
    expect(west.contents(topic), [b"waits"] * 4, "messages in the other cluster")


def test_takeover(world: World, etcd: str) -> None:
    """Another broker sends the backlog of a killed one, although no client asks for the topic."""
    east, west = start_cluster(world, "east"), world.standalone("west")
    world.join(east, west)
    world.set_policy(west, "replication", ["west"])
    west.link.cut()
    topic = f"{world.namespace}/t"
    east.admin("PUT", f"persistent/{topic}/partitions", 16)
    for index in range(16):
        east.publish(f"{topic}-partition-{index}", [b"x"])
    assert east.crash
    east.crash()
    west.link.restore()
    wait_until(lambda: west.admin("GET", f"persistent/{topic}/partitioned-stats")["msgInCounter"] == 16, "all have arrived")
