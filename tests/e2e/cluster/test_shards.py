"""Bookies get more shards, and a broker reaches each over several connections."""

import re
from contextlib import closing

import pulsar

from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS
from harness.presets import NO_BALANCING, SMALL_FILES
from harness.waiting import TIMEOUT_S

OLD, NEW = ([f"{age}-{number}" for number in range(6)] for age in ("old", "new"))
SETTINGS = SMALL_FILES | NO_BALANCING | {"GEMINGA_BROKER_BOOKIE_CONNECTIONS": "3"}


def publish(cluster, names, bodies):
    with closing(pulsar.Client(cluster.url)) as client:
        producers = [client.create_producer(name) for name in names]
        return {producer.send(body).ledger_id() for body in bodies for producer in producers}


def test_added_shards_take_new_ledgers_and_keep_the_old_ones(binary, etcd, tmp_path):
    with Cluster(binary, tmp_path, etcd, settings=SETTINGS) as cluster:

        def subscribe(names):
            for name in names:
                cluster.rest(BROKERS[0], "PUT", f"/admin/v2/{TOPICS}/{name}")
                cluster.rest(BROKERS[0], "PUT", f"/admin/v2/{TOPICS}/{name}/subscription/all")

        cluster.start(1)
        subscribe(OLD)
        publish(cluster, OLD, [b"0"])
        bookies = cluster.names("bookie")
        cluster.settings["GEMINGA_BOOKIE_STORE_SHARDS"] = "3"
        for bookie in bookies:
            cluster.kill(bookie)
            cluster.start_bookie(bookie)
        subscribe(NEW)
        ledgers = publish(cluster, NEW, [b"0"])
        publish(cluster, OLD + NEW, [b"1", b"2"])
        assert any(ledger % 3 for ledger in ledgers), ledgers

        # With the default, a store keeps its shards. The new broker has nothing cached.
        cluster.kill(BROKERS[0], *bookies)
        assert re.search(r", 3 shards\n.*\n0 findings\n", cluster.inspect(bookies[0]), re.DOTALL)
        del cluster.settings["GEMINGA_BOOKIE_STORE_SHARDS"]
        for bookie in bookies:
            cluster.start_bookie(bookie)
        cluster.start_broker(BROKERS[0])
        with closing(pulsar.Client(cluster.url)) as client:
            for name in OLD + NEW:
                consumer = client.subscribe(name, "all")
                assert [consumer.receive(int(TIMEOUT_S * 1000)).data() for _ in range(3)] == [b"0", b"1", b"2"]
