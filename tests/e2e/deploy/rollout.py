"""Upgrades the charts of releases 0.2 and 0.3 under Kubernetes' own StatefulSet and disruption controllers.

The rollout pod runs with its own service account. The other pods do not run: the test reports their status as a kubelet would.
"""

import json
import os
import shutil
from datetime import datetime, timezone

from harness.waiting import wait_until

from . import image
from .chart import CHART, TRIAL
from .kubernetes import ApiServer, Object
from .sandbox import ROOT, Container, Process, Sandbox, run, tool

FIRST_CHART = ROOT / "tests/upgrade/0.2/chart.tar.xz"
PREVIOUS_CHART = ROOT / "tests/upgrade/0.3/chart.tar.xz"
NAMESPACE = "upgrade"
CORE = f"api/v1/namespaces/{NAMESPACE}"
SETS = ("geminga-bookie", "geminga-etcd")
LONG_AGO = "2020-01-01T00:00:00Z"
# A time in the future keeps a pod short of minReadySeconds, however slowly the test runs.
NOT_LONG_ENOUGH = f"{datetime.now(timezone.utc).year + 2}-01-01T00:00:00Z"


class Release:
    def __init__(self, sandbox: Sandbox, api: ApiServer) -> None:
        self.sandbox, self.api = sandbox, api

    def helm(self, command: str, *arguments: object) -> None:
        run("helm", command, "geminga", *arguments, "--namespace", NAMESPACE, "--no-hooks")

    def pods(self) -> dict[str, Object]:
        return {pod["metadata"]["name"]: pod for pod in self.api.items(NAMESPACE, "pods")}

    def with_label(self, value: str) -> set[str]:
        return {name for name, pod in self.pods().items() if pod["metadata"]["labels"]["step"] == value}

    def report(self, name: str, ready: bool, since: str = LONG_AGO, state: str = "running") -> None:
        container = {"name": name.split("-")[1], "state": {state: {}}, "ready": ready}
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": since}
        status = {"phase": "Running", "conditions": [condition], "containerStatuses": [container]}
        # A pod without a node is deleted at once. The budget can miss that, and count its successor as evicted for two minutes.
        budget = f"apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/{name.rsplit('-', 1)[0]}"
        self.api.call(f"{budget}/status", {"status": {"disruptedPods": {name: None}}}, "PATCH")
        self.api.call(f"{CORE}/pods/{name}/status", {"status": status}, "PATCH")

    def complete(self, label: str, down_max: int = 1) -> None:
        """Reports each new pod as ready, until all have the label."""

        def is_complete() -> bool:
            pods = self.pods()
            new = [name for name, pod in pods.items() if pod["status"]["phase"] == "Pending"]
            for each in SETS:
                assert sum(name.startswith(each) for name in pods.keys() - new) >= 3 - down_max, new
            for name in new:
                self.report(name, True)
            return not new and [pod["metadata"]["labels"]["step"] for pod in pods.values()] == [label] * 6

        wait_until(is_complete, f"all pods have the label {label}")

    def start_rollout(self, kind: str) -> Process:
        """Runs the rollout pod's container of this kind."""
        pod = json.loads(self.api.call(f"apis/apps/v1/namespaces/{NAMESPACE}/deployments/geminga-rollout"))["spec"]["template"][
            "spec"
        ]
        self.api.call(f"{CORE}/pods?dryRun=All", {"metadata": {"name": "rollout"}, "spec": pod})
        account = self.sandbox.directory("account")
        token = self.api.call(f"{CORE}/serviceaccounts/{pod['serviceAccountName']}/token", {"spec": {}})
        (account / "token").write_text(json.loads(token)["status"]["token"])
        (account / "namespace").write_text(NAMESPACE)
        shutil.copy(self.api.kubeconfig.with_name("apiserver.crt"), account / "ca.crt")
        (container,) = pod[kind]
        base = image.find(self.sandbox, container["image"])
        files = base.files | {"/var/run/secrets/kubernetes.io/serviceaccount": account}
        environment = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}
        return self.sandbox.start_unchanged(
            Container("rollout", "127.0.0.1", base.entrypoint + container["args"], files, {}, environment)
        )

    def waits_for_first_pods(self, condition: str) -> None:
        log = self.sandbox.logs / "rollout"
        wait_until(lambda: all(f"until {each}-0 {condition}" in log.read_text() for each in SETS), condition)
        first = {f"{each}-0" for each in SETS}
        wait_until(lambda: self.with_label("new") == first, "only the pods that were down are replaced")
        assert len(self.with_label("old")) == 4

    def loses_pods_during_a_stalled_update(self) -> None:
        def is_held() -> bool:
            statuses = [each["status"] for each in self.api.items(NAMESPACE, "statefulsets")]
            return all(it["currentRevision"] != it["updateRevision"] for it in statuses)

        crashed, deleted = "geminga-bookie-0", "geminga-bookie-1"
        self.report(crashed, False, state="waiting")
        wait_until(is_held, "new pods get the working revision")
        self.api.call(f"{CORE}/pods/{deleted}", {"gracePeriodSeconds": 0}, "DELETE")
        successor = wait_until(lambda: self.pods().get(deleted), "the pod is created again")
        assert 'log = "warn"' in successor["metadata"]["annotations"]["geminga/config"]
        assert {crashed, deleted} <= self.with_label("new")
        for name in (crashed, deleted):
            self.report(name, True)


def labels(value: str) -> str:
    return f"--set=etcd.replicas=3,etcd.podLabels.step={value},bookie.podLabels.step={value}"


def check(sandbox: Sandbox) -> None:
    api = ApiServer(sandbox)
    run("tar", "-xf", FIRST_CHART, "-C", sandbox.directory("old"))
    os.environ |= {"KUBECONFIG": str(api.kubeconfig), "HOME": str(sandbox.directory("home"))}
    api.wait()
    command = [
        "/manager",
        "--kubeconfig=/config",
        "--controllers=statefulset,disruption",
        "--leader-elect=false",
        "--secure-port=0",
    ]
    files = {"/manager": tool("kube-controller-manager"), "/config": api.kubeconfig}
    sandbox.start_unchanged(Container("controllers", "127.0.0.1", command, files))
    api.create_namespace(NAMESPACE)
    release = Release(sandbox, api)
    release.helm("install", sandbox.work / "old", TRIAL, labels("old"))
    release.complete("old", down_max=3)

    # Left to itself, Kubernetes would now stop the last pod of each set too.
    release.report("geminga-bookie-0", False)
    release.report("geminga-etcd-0", False, state="waiting")
    shared = api.data(NAMESPACE, "configmaps", "geminga-bookie")
    release.helm("upgrade", CHART, "--reuse-values", labels("new"), "--set=log=warn")
    assert api.data(NAMESPACE, "configmaps", "geminga-bookie") == shared, "the old pods' configuration has changed"
    wait_until(
        lambda: all(each["status"]["observedGeneration"] == 2 for each in api.items(NAMESPACE, "statefulsets")),
        "the update is seen",
    )
    assert len(release.with_label("old")) == 6, "a second pod was stopped"
    rollout = release.start_rollout("initContainers")
    release.waits_for_first_pods("is ready")
    for each in SETS:
        release.report(f"{each}-0", True, NOT_LONG_ENOUGH)
    release.waits_for_first_pods("has been ready for minReadySeconds")
    for each in SETS:
        release.report(f"{each}-0", True)
    release.complete("new")
    assert rollout.wrapper.wait(60) == 0

    # An update whose pods do not start stops at the first, and can be rolled back.
    release.helm("upgrade", CHART, TRIAL, labels("broken"))
    rollout = release.start_rollout("containers")
    wait_until(lambda: release.with_label("broken") == {f"{each}-2" for each in SETS}, "the last pods are replaced")
    release.loses_pods_during_a_stalled_update()
    release.helm("rollback")
    wait_until(lambda: not release.with_label("broken"), "the broken pods are replaced")
    release.complete("new")
    rollout.stop()

    release.helm("rollback", 1)
    release.complete("old")

    # The values of the previous release's chart work with this one.
    run("tar", "-xf", PREVIOUS_CHART, "-C", previous := sandbox.directory("previous"))
    release.helm("upgrade", previous, f"--values={previous}/examples/trial.yaml", labels("old"))
    release.helm("upgrade", CHART, "--reuse-values", labels("new"))
    rollout = release.start_rollout("containers")
    release.complete("new")
    rollout.stop()
