"""A real Kubernetes API server, and a stand-in for the controllers and the kubelet that runs its workloads in the sandbox."""

import base64
import json
import re
import secrets
import socket
import ssl
import urllib.error
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import image
from .clients import request
from .sandbox import Container, Process, Sandbox, eventually, forward, run, tool

Object = dict[str, Any]
SERVER = "https://127.0.0.1:6443"
GROUPS = {"deployments": "apis/apps/v1", "statefulsets": "apis/apps/v1", "servicemonitors": "apis/monitoring.coreos.com/v1"}

# As the kubelet does for probes.
UNVERIFIED = ssl.create_default_context()
UNVERIFIED.check_hostname, UNVERIFIED.verify_mode = False, ssl.CERT_NONE

# The Prometheus operator's definition is in no package, so this one accepts any fields.
SERVICE_MONITOR = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


class ApiServer:
    def __init__(self, sandbox: Sandbox) -> None:
        self.token = secrets.token_hex(16)
        state = sandbox.directory("kubernetes")
        (state / "tokens").write_text(f"{self.token},test,test,system:masters\n")
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", state / "key")
        files, volumes = {"/etcd": sandbox.etcd, "/server": tool("kube-apiserver")}, {"/state": state}
        etcd = ["/etcd", "--data-dir=/state/etcd", "--unsafe-no-fsync"]
        server = ["/server", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=/state", "--token-auth-file=/state/tokens"]
        server += ["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]
        server += ["--service-account-key-file=/state/key", "--service-account-signing-key-file=/state/key"]
        server += ["--service-account-issuer=test", "--service-cluster-ip-range=127.1.0.0/24", "--authorization-mode=RBAC"]
        for name, command in (("kubernetes-etcd", etcd), ("kube-apiserver", server)):
            sandbox.start_unchanged(Container(name, "127.0.0.1", command, files, volumes))
        self.kubeconfig = state / "kubeconfig"
        config = {
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def wait(self) -> None:
        eventually(lambda: self.call("readyz"))
        self.call("apis/apiextensions.k8s.io/v1/customresourcedefinitions", SERVICE_MONITOR)
        eventually(lambda: self.items("default", "servicemonitors"))

    def call(self, path: str, body: Object | None = None, method: str = "POST") -> str:
        try:
            return request(f"{SERVER}/{path}", method if body else "GET", body, self.token, UNVERIFIED)
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{path}: {error.read().decode()}") from None

    def items(self, namespace: str, kind: str) -> list[Object]:
        return json.loads(self.call(f"{GROUPS.get(kind, 'api/v1')}/namespaces/{namespace}/{kind}"))["items"]

    def create_namespace(self, name: str) -> None:
        """Creates a namespace that admits only pods of the strictest Pod Security Standard."""
        self.call(
            "api/v1/namespaces", {"metadata": {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
        )
        self.call(f"api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})

    def data(self, namespace: str, kind: str, name: str) -> dict[str, bytes]:
        """The files of a secret or a config map."""
        data = json.loads(self.call(f"api/v1/namespaces/{namespace}/{kind}/{name}"))["data"]
        return {key: base64.b64decode(value) if kind == "secrets" else value.encode() for key, value in data.items()}


@dataclass
class Pod:
    labels: dict[str, str]
    spec: Object
    container: Container
    process: Process | None = None

    def port(self, name: str) -> int:
        return next(port["containerPort"] for port in self.spec["ports"] if port["name"] == name)

    def probe(self) -> None:
        for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
            if get := self.spec.get(kind, {}).get("httpGet"):
                url = f"{get['scheme'].lower()}://{self.container.address}:{self.port(get['port'])}{get['path']}"
                eventually(lambda url=url: request(url, tls=UNVERIFIED))


def matches(selector: dict[str, str], labels: dict[str, str]) -> bool:
    return selector.items() <= labels.items()


class Namespace:
    """The pods of all workloads in a namespace, with their DNS names and services."""

    def __init__(self, sandbox: Sandbox, api: ApiServer, name: str) -> None:
        self.sandbox, self.api, self.name = sandbox, api, name
        self.services = api.items(name, "services")
        self.pods: list[Pod] = []
        self.listeners: list[socket.socket] = []
        for workload in api.items(name, "statefulsets") + api.items(name, "deployments"):
            if workload["metadata"]["name"].endswith("-rollout"):
                continue  # It needs the real controllers: see rollout.py.
            # The autoscaler would raise a deployment to its minimum of two.
            count = workload["spec"]["replicas"] if "serviceName" in workload["spec"] else 2
            self.pods += [self.create_pod(workload, f"{workload['metadata']['name']}-{index}") for index in range(count)]

    def select(self, selector: dict[str, str]) -> list[Pod]:
        return [pod for pod in self.pods if matches(selector, pod.labels)]

    def component(self, name: str) -> list[Pod]:
        return self.select({"app.kubernetes.io/component": name})

    def expose(self, service: Object, address: str) -> None:
        pods = self.select(service["spec"]["selector"])
        for port in service["spec"]["ports"]:
            targets = [(pod.container.address, pod.port(port["targetPort"])) for pod in pods]
            self.listeners.append(forward((address, port["port"]), targets))

    def create_pod(self, workload: Object, name: str) -> Pod:
        template, address = workload["spec"]["template"], self.sandbox.address()
        claims = [claim["metadata"]["name"] for claim in workload["spec"].get("volumeClaimTemplates", [])]
        volumes = template["spec"].get("volumes", []) + [{"name": n, "persistentVolumeClaim": {"claimName": n}} for n in claims]
        pod = {"metadata": template["metadata"] | {"name": name}, "spec": template["spec"] | {"volumes": volumes}}
        self.api.call(f"api/v1/namespaces/{self.name}/pods?dryRun=All", pod)
        labels, (spec,) = template["metadata"]["labels"], template["spec"]["containers"]

        self.sandbox.publish(f"{address.replace('.', '-')}.{self.name}.pod.cluster.local", address)
        for service in self.services:
            if service["metadata"]["name"] == workload["spec"].get("serviceName") and matches(
                service["spec"]["selector"], labels
            ):
                self.sandbox.publish(f"{name}.{service['metadata']['name']}.{self.name}.svc.cluster.local", address)

        environment = self.environment(template["spec"], name, address)
        base = image.find(self.sandbox, spec["image"])
        words = spec.get("command", base.entrypoint) + spec.get("args", [])
        command = [re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], word) for word in words]
        container = Container(f"{self.name}-{name}", address, command, dict(base.files), {}, environment, base.directory)
        for mount in spec["volumeMounts"]:
            volume = next(volume for volume in volumes if volume["name"] == mount["name"])
            target = container.files if mount.get("readOnly") else container.volumes
            target[mount["mountPath"]] = self.volume(container.name, volume, template["metadata"])
        return Pod(labels, spec, container)

    def environment(self, pod: Object, name: str, address: str) -> dict[str, str]:
        (spec,) = pod["containers"]
        variables = {}
        if pod.get("enableServiceLinks", True):
            variables |= {
                f"{service['metadata']['name'].upper().replace('-', '_')}_SERVICE_HOST": "" for service in self.services
            }
        for source in spec.get("envFrom", []):
            ((kind, reference),) = source.items()
            data = self.api.data(self.name, {"secretRef": "secrets", "configMapRef": "configmaps"}[kind], reference["name"])
            variables |= {key: value.decode() for key, value in data.items()}
        # Every second pod has no zone, as before Kubernetes 1.35.
        zone = "zone-a" if int(name[-1]) % 2 else ""
        fields = {"metadata.name": name, "status.podIP": address, "spec.nodeName": f"node-of-{name}"}
        fields["metadata.labels['topology.kubernetes.io/zone']"] = zone
        for entry in spec.get("env", []):
            variables[entry["name"]] = (
                fields[entry["valueFrom"]["fieldRef"]["fieldPath"]] if "valueFrom" in entry else entry["value"]
            )
        return variables

    def volume(self, pod: str, volume: Object, metadata: Object) -> Path:
        directory = self.sandbox.directory(f"volumes/{pod}/{volume['name']}")
        if "emptyDir" in volume:
            return directory
        if "persistentVolumeClaim" in volume:
            (directory / "lost+found").mkdir()
            return directory
        if "downwardAPI" in volume:
            for item in volume["downwardAPI"]["items"]:
                (directory / item["path"]).write_text(metadata["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]])
            return directory
        source = (
            ("secrets", volume["secret"]["secretName"]) if "secret" in volume else ("configmaps", volume["configMap"]["name"])
        )
        for name, content in self.api.data(self.name, *source).items():
            (directory / name).write_bytes(content)
        return directory

    def start(self) -> None:
        """Starts all pods and waits for their probes. One bookie and one broker first run once on 0.0.0.0."""
        for component in ("etcd", "bookie", "broker"):
            pods = self.component(component)
            if pods and component != "etcd":
                trial = self.sandbox.start_unchanged(pods[0].container)
                pods[0].probe()
                trial.stop()
            for pod in pods:
                pod.process = self.sandbox.start(pod.container)
            for pod in pods:
                pod.probe()
        for service in self.services:
            if service["spec"]["clusterIP"] != "None":
                address = self.sandbox.address()
                self.sandbox.publish(f"{service['metadata']['name']}.{self.name}.svc.cluster.local", address)
                self.expose(service, address)

    def stop(self) -> None:
        """Stops the services, brokers and bookies."""
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
        for pod in self.component("broker") + self.component("bookie"):
            assert pod.process
            pod.process.stop()
