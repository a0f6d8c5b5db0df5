"""Brokers, etcd and a real S3 server whose PUTs take 100 ms longer."""

import itertools
import shutil
import subprocess
import time
from contextlib import closing
from functools import partial

import pulsar
import pytest

from e2e.topics.context import Context, Record
from harness.cluster import BROKERS, Cluster
from harness.object_class import object_class
from harness.presets import SMALL_FILES, two_brokers, variables
from harness.rest import metric
from harness.waiting import wait_until

from .load import Load
from .store import slow_store

pytestmark = [pytest.mark.usefixtures("etcd"), pytest.mark.slow(2)]
RECORDS = [Record("", b"%d" % number) for number in range(30)]


def admin(cluster, *arguments):
    environment = cluster.settings | variables("broker", cluster=cluster.name, metadata_url=f"etcd:{cluster.etcd_url}")
    command = ["env", *(f"{name}={value}" for name, value in environment.items()), cluster.binary, "admin", *arguments]
    done = subprocess.run(command, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def test_kills_pauses_and_moves_lose_and_reorder_nothing(binary, store, tmp_path, long):
    with two_brokers(binary, tmp_path, "", store=store.url) as cluster:
        url = "pulsar://" + ",".join(cluster.address(name, "pulsar") for name in BROKERS)
        with (
            closing(pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))) as client,
            Load(client, "orders") as load,
        ):

            def roles():
                load.await_progress()
                return sorted(BROKERS, key=lambda name: name != cluster.owner("orders", BROKERS[0]))

            cluster.place("orders", roles()[1])
            load.await_progress()
            assert sum(cluster.metric("geminga_wal_recoveries_total")) == 0, "a hand-over fences no log"
            gaps = []
            for _ in range(10 if long else 1):
                owner, before = roles()[0], len(load.receipt_times) - 1
                cluster.kill(owner)
                load.await_progress()
                gaps.append(max(later - earlier for earlier, later in itertools.pairwise(load.receipt_times[before:])))
                cluster.start_broker(owner)
            for _ in range(5 if long else 1):
                owner, other = roles()
                with cluster.suspended(owner):
                    wait_until(
                        lambda other=other: cluster.owned_bundles(other) and cluster.owner("orders", other, 5) == other,
                        "the other broker takes over",
                        ignoring=(OSError, AssertionError),
                    )
                load.await_progress()
                wait_until(
                    lambda owner=owner: cluster.place("orders", owner) or True,
                    "the paused broker returns",
                    ignoring=(OSError, AssertionError),
                )
            cluster.terminate(roles()[0])
            load.await_progress()
        print(f"figure: longest time without a receipt after each kill: {', '.join(f'{gap:.1f}' for gap in gaps)} s")
        status, text = admin(cluster, "storage", "fsck", "--verify", "--role=broker")
        assert status in (0, 4), text


def test_an_idle_cluster_makes_no_request(binary, store, tmp_path):
    settings = object_class("broker", tmp_path, store.url) | variables("broker_offload", sweep_interval_s="1")
    with Cluster(binary, tmp_path, bookies=0, settings=settings) as cluster:
        cluster.start(1)
        with closing(Context(cluster.url, cluster.http, "public/idle", tmp_path)) as context:
            topic = context.topic()
            context.publish(topic, RECORDS)
            context.unload(topic)
            last = context.publish(topic, RECORDS)[-1]
            context.call("PUT", f"{topic}/offload", {"ledgerId": last.ledger_id(), "entryId": 0, "partitionIndex": -1})
            wait_until(lambda: context.call("GET", f"{topic}/offload")["status"] == "SUCCESS", "a ledger is offloaded")

            def is_quiet():
                before = len(store.proxy.seen)
                time.sleep(6)  # Longer than the interval of any periodic work.
                return store.proxy.seen[before:] == []

            wait_until(is_quiet, "the requests end")


def test_a_store_that_ignores_conditions_is_refused(binary, s3, tmp_path):
    # The condition is signed, so only a server that checks no signature lets a proxy remove it.
    with slow_store(tmp_path / "s3", checks_signatures=False) as store:
        store.proxy.set(lambda *_: "unconditional")
        cluster = Cluster(binary, tmp_path, bookies=0, settings=object_class("broker", tmp_path, store.url))
        with cluster, pytest.raises(RuntimeError, match="GM-6016"):
            cluster.start(1)


def test_cluster_up_needs_no_bookie_and_no_configuration(binary, tmp_path):
    with Cluster(binary, tmp_path, bookies=0) as cluster:
        cluster.up("--brokers=2")
        with closing(Context(cluster.url, cluster.http, "public/local", tmp_path)) as context:
            topic = context.topic()
            context.publish(topic, RECORDS)
            assert "Checked 2 brokers" in cluster.geminga("admin", "doctor", f"--http={cluster.http}")
        cluster.geminga("admin", "storage", "fsck", "--role=broker", f"--config={tmp_path}/admin.toml")
        cluster.down()
        cluster.up()
        with closing(Context(cluster.url, cluster.http, "public/later", tmp_path)) as context:
            assert context.read(topic) == RECORDS


def test_restored_metadata_is_accepted_without_bookies(binary, tmp_path):
    offload = variables(
        "broker_offload", url=f"file://{tmp_path}/bucket", sweep_interval_s="1", settle_s="1", attempt_timeout_s="10"
    )
    with Cluster(binary, tmp_path, bookies=0, settings=offload | variables("broker_service", storage_class="object")) as cluster:
        cluster.start(1)
        with closing(Context(cluster.url, cluster.http, "public/restored", tmp_path)) as context:
            topic = context.topic()
            context.publish(topic, RECORDS[:10])
            with cluster.suspended("etcd-0"):
                shutil.copytree(tmp_path / "etcd-0", tmp_path / "backup")
            (manifest,) = (path for path in (tmp_path / "bucket").glob("*/wal/*/*/*") if path.parent.name != "log")
            context.publish(topic, RECORDS[10:20])
        cluster.terminate(BROKERS[0])
        cluster.start_broker(BROKERS[0])
        wait_until(lambda: not manifest.exists(), "the manifest of the backup is deleted")
        cluster.kill(BROKERS[0], "etcd-0")
        shutil.rmtree(tmp_path / "etcd-0")
        (tmp_path / "backup").rename(tmp_path / "etcd-0")
        cluster.start_etcd()
        assert "cannot detect a rollback" in admin(cluster, "accept-metadata")[1]
        wait_until(lambda: admin(cluster, "accept-metadata", "--yes")[0] == 0, "the old lease has expired")
        cluster.start_broker(BROKERS[0])
        with closing(Context(cluster.url, cluster.http, "public/later", tmp_path)) as context:
            context.publish(topic, RECORDS[20:])
            assert context.read(topic) == RECORDS


def test_a_namespace_prefers_a_zone_and_bytes_between_zones_are_counted(binary, tmp_path):
    def crossed(broker):
        return sum(metric(cluster.http_url(broker), "geminga_cross_zone_bytes_total"))

    settings = SMALL_FILES | variables("broker", quorum="1/1/1") | variables("bookie", zone="a")
    with Cluster(binary, tmp_path, bookies=1, settings=settings) as cluster:
        cluster.start(0)
        for name, zone in zip(BROKERS, "ab", strict=True):
            cluster.start_broker(name, f"--zone={zone}")
        url = "pulsar://" + ",".join(cluster.address(name, "pulsar") for name in BROKERS)
        with closing(pulsar.Client(url)) as client:
            for broker, zone in zip(BROKERS, "ab", strict=True):
                cluster.geminga(
                    "admin", "namespaces", "policies", "set", "public/default", "preferred-zone", zone, f"--http={cluster.http}"
                )
                wait_until(lambda broker=broker: cluster.owner("orders", broker) == broker, f"the topic is in zone {zone}")
                producer, before = client.create_producer("orders"), crossed(broker)
                for _ in range(10):
                    producer.send(bytes(100_000))
                assert (crossed(broker) - before >= 1_000_000) == (zone == "b")
            cluster.terminate(BROKERS[1])
            producer.send(b"another zone serves it")
            doctor = partial(admin, cluster, "doctor", f"--http={cluster.http_url(BROKERS[0])}")
            wait_until(lambda: 'prefers the zone "b"' in doctor()[1], "doctor reports it")
