"""A broker continues the open ledgers of a broker that was killed."""

from contextlib import closing

import pulsar

from harness.cluster import BROKERS, Cluster
from harness.names import TOPICS
from harness.presets import NO_BALANCING, SMALL_FILES
from harness.waiting import TIMEOUT_S

NAMES = [f"orders-{number}" for number in range(12)]


def publish(url, text):
    with closing(pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))) as client:
        sent = [client.create_producer(name).send(text) for name in NAMES]
    return [(it.ledger_id(), it.entry_id()) for it in sent]


def test_ledgers_are_resumed_by_each_new_owner_and_recovered_without_a_bookie(binary, etcd, tmp_path):
    with Cluster(binary, tmp_path, etcd, settings=SMALL_FILES | NO_BALANCING) as cluster:
        cluster.start(1)
        for name in NAMES:
            cluster.rest(BROKERS[0], "PUT", f"/admin/v2/{TOPICS}/{name}")
            cluster.rest(BROKERS[0], "PUT", f"/admin/v2/{TOPICS}/{name}/subscription/all")
        rounds = [publish(cluster.url, b"0")]
        for number, victims in enumerate([[BROKERS[0]], [BROKERS[1]], [BROKERS[0], "bookie-0"]], 1):
            cluster.start_broker(BROKERS[number % 2])
            cluster.kill(*victims)
            rounds.append(publish(cluster.url, b"%d" % number))

        # A kill can leave a ledger's last entry short of a copy, and that ledger is recovered.
        ids = list(zip(*rounds, strict=True))
        assert any([entry for _, entry in of_topic[:3]] == [0, 1, 2] for of_topic in ids), ids
        assert all(of_topic[3][0] > of_topic[2][0] and of_topic[3][1] == 0 for of_topic in ids), ids
        with closing(pulsar.Client(cluster.url)) as client:
            for name in NAMES:
                consumer = client.subscribe(name, "all")
                assert [consumer.receive(int(TIMEOUT_S * 1000)).data() for _ in rounds] == [b"0", b"1", b"2", b"3"]
