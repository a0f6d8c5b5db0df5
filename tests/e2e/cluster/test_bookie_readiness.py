"""`/ready?brokers=true` of a bookie."""

from harness.cluster import Cluster
from harness.rest import request
from harness.waiting import wait_until


def test_a_bookie_is_ready_for_brokers_only_if_they_reach_it(binary, etcd, tmp_path):
    with Cluster(binary, tmp_path, etcd, bookies=0) as cluster:

        def start(*flags):
            cluster.start_node("bookie", "bookie", "--data-dir=bookie", f"--http-port={cluster.ports['bookie', 'http']}", *flags)

        def status(query="?brokers=true"):
            return request(cluster.http_url("bookie"), "GET", f"/ready{query}")[0]

        cluster.start(brokers=0)
        start(f"--advertised={cluster.address('bookie', 'closed')}")
        wait_until(lambda: status() == 200, "it is ready while no broker runs")
        cluster.start_broker("broker-0")
        wait_until(lambda: "bookie_link_broken" in str(cluster.get("/admin/v2/doctor")), "the broker reports the link")
        wait_until(lambda: status() == 503, "it is not ready for brokers")
        assert status("") == 200
        cluster.terminate("bookie")
        start()
        wait_until(lambda: status() == 200, "it is ready at its new address")
