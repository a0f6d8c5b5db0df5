"""SIGKILL under persistent and transacted traffic. Load.java checks the messages."""

import pytest

from clients.java_program import JavaProgram
from harness.cluster import BROKERS, Cluster
from harness.server import Server
from harness.waiting import wait_until

from .program import Jms

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
KILLS = 10
# Without deduplication, a send that the client repeats after a kill is stored twice.
DEDUPLICATION = "namespaces/public/default/deduplication"


def test_kills_of_a_standalone_server(classpath: str, server: Server) -> None:
    server.rest("POST", DEDUPLICATION, True)
    with JavaProgram(classpath, "Main") as program:
        jms = Jms(program, server.url, server.http)
        jms.run("Load.start")
        for _ in range(KILLS):
            jms.run("Load.awaitProgress")
            server.restart()
        print(f"figure: {KILLS} kills of a standalone server: {jms.run('Load.verify')}")


def await_takeover(cluster: Cluster, survivor: str) -> None:
    wait_until(lambda: len(cluster.rest(survivor, "GET", "/admin/v2/brokers")) == 1, "the killed broker's lease has expired")


def test_kills_of_brokers_and_bundle_moves(classpath: str, cluster: Cluster) -> None:
    cluster.rest(BROKERS[0], "POST", f"/admin/v2/{DEDUPLICATION}", True)
    with JavaProgram(classpath, "Main") as program:
        jms = Jms.on_cluster(program, cluster)
        jms.run("Load.start")
        for kill in range(KILLS):
            victim, survivor = BROKERS[kill % 2], BROKERS[1 - kill % 2]
            cluster.spread_bundles()
            jms.run("Load.awaitProgress")
            cluster.kill(victim)
            if kill % 3 == 0:
                # A new client with transactions fails to start if its service URL names a broker that is down.
                await_takeover(cluster, survivor)
                alone = Jms(program, cluster.service_url(survivor), cluster.http_url(survivor), (f"description=after-{kill}",))
                alone.run("Transactions.receiveAndSendAreAtomic")
            cluster.start_broker(victim)
        print(f"figure: {KILLS} kills of brokers: {jms.run('Load.verify')}")
