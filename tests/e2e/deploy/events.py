"""Routine events and faults on Kubernetes, under load."""

import re
import time

from e2e.partitions.clients import PROTOCOLS as CLIENTS
from e2e.partitions.scenario import await_progress

from . import autoscaling, secure_releases
from .clients import request
from .commands import LIMIT_S, ROOT, eventually, refused, run, until
from .kubernetes import CHART, PROTOCOLS, THREE_ZONES, TRIAL, WAIT, Release, is_ready
from .load import check_delivery

BOOKIES = [f"geminga-bookie-{number}" for number in range(3)]


def evict_bookies(release):
    for bookie in BOOKIES:
        release.evict(bookie)
    release.await_ready("bookie", 3)
    assert "bookie_link_broken" not in release.findings()
    pods = release.pods("bookie")
    for bookie in release.admin("bookies", "list"):
        pod = pods[bookie["bookieId"]]
        assert bookie["address"].replace("-", ".").startswith(pod["status"]["podIP"]), bookie
        assert bookie["zone"] == pod["spec"]["nodeName"].replace("node", "zone"), bookie


def stall_an_update(release):
    """The updated pod cannot be scheduled. A pod that crashes meanwhile keeps the working revision."""
    run(*release.upgrade("--set=bookie.nodeSelector.pool=missing"))
    until(lambda: "nodeSelector" in release.get("pod", BOOKIES[2])["spec"], "the first pod is replaced")
    release.crash(BOOKIES[0])
    run(*release.helm("rollback", *WAIT))
    release.await_ready("bookie", 3)


def misspell_a_key(release):
    before = release.get("statefulset", "geminga-bookie")["spec"]
    refused("write_cahce", *release.upgrade("--set=bookie.config.store.write_cahce=32MiB"))
    assert release.get("statefulset", "geminga-bookie")["spec"] == before
    release.crash(BOOKIES[1])


def drain_a_node(release):
    run("kubectl", "drain", "node2", "--delete-emptydir-data", "--force")
    run("kubectl", "uncordon", "node2")
    for component in ("etcd", "bookie", "broker"):
        release.await_ready(component, 3)


def evict_etcd(release):
    for pod in release.pods("etcd"):
        release.evict(pod)
    release.await_ready("etcd", 3)


def remove_a_bookie(release):
    # A bookie of the same name can be added again afterwards.
    for _ in range(2):
        run(*release.upgrade("--set=bookie.replicas=4", *WAIT))
        # The answer is 503 while the balancer moves a bundle.
        eventually(lambda: request(f"{release.http}/admin/v2/namespaces/public/default/unload", "PUT"))
        refused("which is not drained", *release.upgrade("--set=bookie.replicas=3"))
        remove = [ROOT / "deploy/helm/remove-bookies", release.name, release.namespace]
        refused("are cancelled", *remove, 2, f"--http={release.http}")
        assert {it["state"] for it in release.admin("bookies", "list")} == {"writable"}
        print(run(*remove, 3, f"--http={release.http}"))
        assert [it["bookieId"] for it in release.admin("bookies", "list")] == list(release.pods("bookie")) == BOOKIES
        assert "bookie-3" not in run(*release.kubectl, "get", "persistentvolumeclaims")


def etcd_leader(release):
    def leads(pod):
        return re.search("^etcd_server_is_leader 1", request(f"http://{pod['status']['podIP']}:2381/metrics"), re.MULTILINE)

    (leader,) = filter(leads, release.pods("etcd").values())
    return leader


def cut_off_a_zone(release, load):
    run(*release.upgrade("--set=broker.preferSameZone=true", *WAIT))
    # The clients count as part of the first zone.
    while (leader := etcd_leader(release))["spec"]["nodeName"] == "node1":
        release.evict(leader["metadata"]["name"])
        release.await_ready("etcd", 3)
    node = leader["spec"]["nodeName"]
    (broker,) = (pod["status"]["podIP"] for pod in release.pods("broker").values() if pod["spec"]["nodeName"] == node)
    for protocol in CLIENTS:
        bundle = request(f"{release.http}/lookup/v2/topic/persistent/public/default/from-{protocol}/bundle").strip('"')
        if f"public/default/{bundle}" not in release.admin("brokers", "bundles", f"{broker}:8080"):
            request(f"{release.http}/admin/v2/namespaces/public/default/{bundle}/unload?destinationBroker={broker}:8080", "PUT")
    await_progress(load.publishers, time.monotonic(), LIMIT_S)
    run("ip", "link", "set", node, "nomaster")
    begun = time.monotonic()
    # A client that the broker is still named to waits for its own timeout, so others start after it.
    started = []
    for number in range(8):
        started.append([load.client(f"new{number}", protocol) for protocol in CLIENTS])
        time.sleep(2)
    for protocol, clients in zip(CLIENTS, zip(*started, strict=True), strict=True):
        seconds = [round(at - begun, 1) for at in await_progress(list(clients), begun, LIMIT_S).values()]
        print(f"figure: seconds from the cut to the first receipt of new {protocol} clients, started 2 s apart: {seconds}")
        for client in clients:
            client.stop()
    await_progress(load.publishers, time.monotonic(), LIMIT_S)
    run("ip", "link", "set", node, "master", "cluster")
    until(lambda: all(map(is_ready, release.get("pods")["items"])), "the zone returns")
    for clients in started:
        for client, consumer in zip(clients, load.consumers, strict=True):
            check_delivery(client.noted(), consumer)
    run(*release.upgrade("--set=broker.preferSameZone=false", *WAIT))


def run_events(release, load, *events):
    for event in events:
        with load.through(event.__name__.replace("_", " ")):
            event(release)


def on_one_node():
    """With mutual TLS between the nodes."""
    secure_releases.validate_options()
    with Release("short") as release:
        release.make_secrets()
        settings = "--set=clusterTls.secretName=geminga-cluster-tls,serviceMonitor.enabled=true,bookie.minReadySeconds=1"
        run(*release.helm("install", CHART, TRIAL, PROTOCOLS, settings, *WAIT))
        secure_releases.scrape(release)
        refused("A cluster cannot be renamed", *release.upgrade("--set=cluster=other"))
        refused("cannot change its members", *release.upgrade("--set=etcd.replicas=3"))
        refused("cannot change its members", *release.upgrade("--set=etcd.tls=false"))
        with release.load() as load:
            run_events(release, load, evict_bookies, stall_an_update, misspell_a_key)


def on_three_nodes():
    with Release("events") as release:
        run(*release.helm("install", CHART, TRIAL, PROTOCOLS, THREE_ZONES, *WAIT))
        with release.load() as load:
            with load.through("cut off a zone"):
                cut_off_a_zone(release, load)
            run_events(release, load, evict_bookies, stall_an_update, misspell_a_key, drain_a_node, evict_etcd, remove_a_bookie)
            with load.through("scale from two brokers to four and back"):
                autoscaling.check(release, load)
