"""Forwarding, hand-overs and recoveries on a slow object store."""

import re
import threading
from unittest import mock

import pytest

from e2e.mixed.test_all_pairs import TOPIC, exchange_messages
from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS
from harness.object_class import object_class
from harness.presets import NO_BALANCING, two_brokers, variables

from .load import Load
from .test_slow_store import OTHER_PROTOCOLS, connect, send_burst

pytestmark = pytest.mark.usefixtures("etcd")
UPLOADER = re.compile(r"/wal/([0-9a-f]{16}/[0-9a-f]{16})/")


def url_of(cluster):
    return "pulsar://" + ",".join(cluster.address(name, "pulsar") for name in BROKERS)


@pytest.mark.long
def test_all_protocols_advance_through_another_broker(binary, store, tmp_path):
    owner, other = BROKERS
    with store.slowed(3), two_brokers(binary, tmp_path, OTHER_PROTOCOLS, store=store.url) as cluster:
        cluster.rest(owner, "PUT", f"/admin/v2/{TOPICS}/{TOPIC}/partitions", 1)
        cluster.place(f"{TOPIC}-partition-0", owner)
        exchange_messages(lambda protocol: cluster.address(other, protocol))
        assert sum(cluster.metric("geminga_wal_recoveries_total")) == 0


@pytest.mark.long
def test_a_hand_over_on_a_slow_store_fences_no_log(binary, store, tmp_path):
    with two_brokers(binary, tmp_path, "", store=store.url) as cluster:
        with connect(url_of(cluster)) as client, Load(client, "orders") as load:
            load.await_progress()
            owner = cluster.owner("orders", BROKERS[0])
            with store.slowed(3):
                load.await_progress()
                cluster.place("orders", next(name for name in BROKERS if name != owner))
                load.await_progress()
        assert sum(cluster.metric("geminga_wal_recoveries_total")) == 0


def test_a_writer_that_cannot_flush_is_fenced_although_its_log_objects_succeed(binary, store, tmp_path):
    """The store refuses its segments and manifests, as it would if the broker's clock were late."""
    handle, refused, is_refusing = store.proxy.handle, set(), threading.Event()

    def refuse(request):
        if request.command == "PUT" and (uploader := UPLOADER.search(request.path)):
            if not is_refusing.is_set():
                refused.add(uploader[1])
            elif uploader[1] in refused:
                request.rfile.read(int(request.headers["content-length"]))
                return store.proxy.answer(request, 403, {}, b"<Error><Code>AccessDenied</Code></Error>", None)
        return handle(request)

    with mock.patch.object(store.proxy, "handle", refuse), two_brokers(binary, tmp_path, "", store=store.url) as cluster:
        owner = cluster.owner("orders", BROKERS[0])
        other = next(name for name in BROKERS if name != owner)
        stays = next(f"t{n}" for n in range(99) if cluster.bundle(f"t{n}", owner) != cluster.bundle("orders", owner))
        cluster.place(stays, owner)
        with connect(url_of(cluster)) as client, Load(client, stays) as load:
            load.await_progress()
            client.subscribe("orders", "keeps").close()
            producer = client.create_producer("orders", send_timeout_millis=0)
            producer.send(b"before")
            is_refusing.set()
            cluster.place("orders", other)
            assert client.subscribe("orders", "keeps").receive(60_000).data() == b"before"
            refused.clear()


@pytest.mark.long
def test_two_survivors_send_a_dead_brokers_log_once(binary, store, tmp_path):
    settings = NO_BALANCING | variables("broker", lease_ms="6000") | object_class("broker", tmp_path, store.url)
    with Cluster(binary, tmp_path, bookies=0, settings=settings) as cluster:
        cluster.start(3)
        topics = list({cluster.bundle(f"t{n}", "broker-0"): f"t{n}" for n in range(20)}.values())[:4]
        for topic in topics:
            cluster.place(topic, "broker-2")
        with connect(url_of(cluster)) as client:
            for topic in topics:
                client.subscribe(topic, "keeps").close()
            producers = [client.create_producer(topic, send_timeout_millis=0, batching_enabled=False) for topic in topics]
            for producer in producers:
                send_burst(producer, 8)
            with store.slowed(0.1, 2) as link:
                cluster.kill("broker-2")
                for producer in producers:
                    producer.send(b"after")
                assert link.carried < 32e6 * 1.1
