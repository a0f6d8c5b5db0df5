"""SIGKILL under persistent and transacted traffic. Load.java checks the messages."""

import pytest
from java_program import JavaProgram
from protocols.servers import BROKERS, Cluster, Standalone

from .program import Jms

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
KILLS = 10
# Without deduplication, a send that the client repeats after a kill is stored twice.
DEDUPLICATION = "namespaces/public/default/deduplication"


def test_kills_of_a_standalone_server(classpath: str, server: Standalone) -> None:
    server.rest("POST", DEDUPLICATION, True)
    with JavaProgram(classpath, "Main") as program:
        jms = Jms(program, server.url, server.http)
        jms.run("Load.start")
        for _ in range(KILLS):
            jms.run("Load.awaitProgress")
            server.restart()
        print(f"figure: {KILLS} kills of a standalone server: {jms.run('Load.verify')}")


def test_kills_of_brokers_and_bundle_moves(classpath: str, cluster: Cluster) -> None:
    cluster.rest(BROKERS[0], "POST", f"/admin/v2/{DEDUPLICATION}", True)
    with JavaProgram(classpath, "Main") as program:
        jms = Jms.on_cluster(program, cluster)
        jms.run("Load.start")
        for kill in range(KILLS):
            victim = BROKERS[kill % 2]
            cluster.spread_bundles()
            jms.run("Load.awaitProgress")
            cluster.kill(victim)
            if kill % 3 == 0:
                jms.run("Load.awaitProgress")
            cluster.start_broker(victim)
        print(f"figure: {KILLS} kills of brokers: {jms.run('Load.verify')}")
