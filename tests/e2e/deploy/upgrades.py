"""Upgrades the chart and the image of the previous release on three nodes, under load, and rolls back."""

from pathlib import Path

from upgrade.releases import RELEASES

from .commands import run, until
from .images import setting
from .kubernetes import PROTOCOLS, THREE_ZONES, WAIT, Release, is_ready

PREVIOUS = RELEASES[-1]


def versions(release):
    pods = [*release.pods("broker").values(), *release.pods("bookie").values()]
    return {pod["spec"]["containers"][0]["image"].split(":")[1] for pod in pods}


def update_while_a_bookie_is_down(release):
    """Left to itself, Kubernetes would stop the last bookie too. A pod that is deleted meanwhile keeps its configuration."""
    first, second, last = release.pods("bookie").values()
    run("kubectl", "cordon", first["spec"]["nodeName"])
    release.evict(first["metadata"]["name"])
    run(*release.upgrade("--set=bookie.config.lease_ms=9000"))
    logs = [*release.kubectl, "logs", "deployment/geminga-rollout", "--container=update"]
    until(lambda: "9000" in str(release.get("pod", first["metadata"]["name"])["metadata"]["annotations"]), "it is replaced")
    until(lambda: len(set(revisions(release))) == 2 and "until geminga-bookie-0 is ready" in run(*logs), "the update waits")
    run(*release.kubectl, "delete", "pod", second["metadata"]["name"])
    until(lambda: is_ready(release.get("pod", second["metadata"]["name"])), "the deleted pod returns")
    assert release.get("pod", second["metadata"]["name"])["metadata"]["annotations"] == second["metadata"]["annotations"]
    assert release.get("pod", last["metadata"]["name"])["metadata"]["uid"] == last["metadata"]["uid"]
    run("kubectl", "uncordon", first["spec"]["nodeName"])
    until(lambda: is_ready(release.get("pod", first["metadata"]["name"])), "the first bookie returns")


def revisions(release):
    status = release.get("statefulset", "geminga-bookie")["status"]
    return status["currentRevision"], status["updateRevision"]


def check():
    chart = Path("previous")
    chart.mkdir()
    run("tar", "-xf", PREVIOUS.directory / "chart.tar.xz", "-C", chart)
    with Release("upgrade") as release:
        run(*release.helm("install", chart, f"--values={chart}/examples/trial.yaml", PROTOCOLS, THREE_ZONES, *WAIT))
        shared = release.get("configmap", "geminga-bookie")["data"]
        with release.load() as load:
            with load.through(f"upgrade from {PREVIOUS.version}"):
                run(*release.upgrade("--set=logFormat=json", *WAIT))
                assert versions(release) == {setting("version")}
                assert release.get("configmap", "geminga-bookie")["data"] == shared, "the old pods' configuration has changed"
            with load.through("rolling update of brokers and bookies"):
                run(*release.upgrade("--set=logFormat=text", *WAIT))
            with load.through("two bookies are down during an update"):
                update_while_a_bookie_is_down(release)
            with load.through(f"roll back to {PREVIOUS.version}"):
                run(*release.helm("rollback", 1, *WAIT))
                assert versions(release) == {f"{PREVIOUS.version}.0"}
