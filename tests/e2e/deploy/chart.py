"""Installs the Helm chart into a real API server, and runs the pods of three releases."""

import json
import os
import re
import socket
import ssl
import subprocess
from pathlib import Path

import yaml

from . import compose
from .clients import Client, offload, request
from .kubernetes import UNVERIFIED, ApiServer, Namespace, matches
from .sandbox import ROOT, Container, Sandbox, run

CHART = ROOT / "deploy/helm/geminga"
TRIAL, SECURE = (f"--values={CHART}/examples/{name}.yaml" for name in ("trial", "secure"))
EXTERNAL_ETCD = "etcd.bundled=false,externalEtcd.endpoints="

# Values that differ from examples/secure.yaml, and a part of the error that they must cause.
REFUSED = {
    "tls.secretName=": "clients have no TLS",
    "clusterTls.secretName=": "nodes have no mutual TLS",
    "auth.tokenSecretName=": "clients are not authenticated",
    "tls.plainPorts=true": "the plain ports are open",
    "etcd.tls=false": "etcd has no TLS",
    EXTERNAL_ETCD + "{http://a:2379}": "etcd has no TLS",
    EXTERNAL_ETCD + "{https://a:2379}": "Set externalEtcd.caSecretName",
    EXTERNAL_ETCD + "{https://a:2379},externalEtcd.caSecretName=ca": "etcd has no credentials",
    EXTERNAL_ETCD + "{http://a:2379},externalEtcd.user=me": "must be set together",
    "etcd.bundled=false": "Set externalEtcd.endpoints",
    "externalEtcd.endpoints={https://a:2379}": "Set etcd.bundled=false",
    "clusterTls.secretName=geminga-tls": "is also used for clients",
    "bookie.replicas=2": "bookie.replicas is 2, but quorum 3/3/2 needs 3 bookies",
    "bookie.replicas=0": "bookie.replicas is 0",
    "storageClass=object": "Set offload.url",
    "quorum=2/3/2": "ensemble size >= write quorum >= ack quorum",
    "quorum=3/3/0": "quorum",
    "etcd.replicas=2": "replicas",
    "broker.autoscaling.minReplicas=9": "exceeds maxReplicas",
    "broker.resources.requests.cpu=null": "needs broker.resources.requests.cpu",
    "broker.config.insecure=true": "broker.config sets insecure, which the chart manages",
    "bookie.config.store.id=one": "bookie.config sets store.id, which the chart manages",
    "offload.region=eu": "Set offload.url",
    "offload.url=file:///tier": "url",
    "serviceMonitor.enabled=true,serviceMonitor.tokenSecretName=": "needs serviceMonitor.tokenSecretName",
    "bookies.replicas=4": "bookies",
    "backup.schedule=@daily": "needs backup.url",
    "backup.url=s3://backups": "Set backup.schedule",
    "backup.schedule=@daily,backup.url=s3://backups": "need backup.tokenSecretName",
}

# The optional fields that the running releases do not use, for the API server to validate.
OPTIONS = {
    "imagePullSecrets": [{"name": "registry"}],
    "kafka": {"enabled": True, "externalAddress": "geminga.example.com:9094", "listeners": ["pod:kafka+ssl://$POD_IP:9095"]},
    "mqtt": {"enabled": True},
    "amqp": {"enabled": True},
    "nsq": {"enabled": True},
    "rocketmq": {"enabled": True, "externalAddress": "geminga.example.com:8081"},
    "auth": {"tokenKeyType": "public"},
    "tls": {"clientCaSecretName": "clients"},
    "offload": {"url": "s3://all", "stores": [{"name": "a", "url": "s3://a", "tenants": ["a"], "credentialsSecretName": "a"}]},
    "etcd": {"bundled": False},
    "externalEtcd": {"endpoints": ["https://a:2379"], "caSecretName": "ca", "user": "me", "passwordSecretName": "password"},
    "external": {"enabled": True, "annotations": {"a": "b"}, "loadBalancerSourceRanges": ["192.0.2.0/24"]},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "broker": {
        "spread": {"nodes": "required", "zones": "required"},
        "serviceAccountAnnotations": {"a": "b"},
        "extraEnv": [{"name": "A", "value": "b"}],
        "extraVolumes": [{"name": "cache", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "cache", "mountPath": "/cache"}],
        "podAnnotations": {"a": "b"},
        "podLabels": {"a": "b"},
        "nodeSelector": {"a": "b"},
        "tolerations": [{"key": "a", "operator": "Exists"}],
        "priorityClassName": "high",
    },
    "bookie": {"spread": {"nodes": "none", "zones": "none"}, "journal": {"storageClass": "fast"}},
}


def refused(message: str, *arguments: str | Path) -> None:
    done = subprocess.run(["helm", *arguments], capture_output=True, text=True, timeout=60)
    assert done.returncode != 0 and message in done.stderr, f"{arguments}: expected `{message}`, got: {done.stderr}"


def check_values() -> None:
    for values in (TRIAL, SECURE):
        run("helm", "lint", "--strict", CHART, values)
    run("helm", "lint", "--strict", CHART, SECURE, f"--values={CHART}/examples/small.yaml")
    refused("or set insecure=true", "template", "geminga", CHART)
    refused("Choose another release name", "template", "a" * 40, CHART, SECURE)
    for values, message in REFUSED.items():
        refused(message, "template", "geminga", CHART, SECURE, "--set", values)


class Installer:
    def __init__(self, sandbox: Sandbox, api: ApiServer) -> None:
        self.sandbox, self.api = sandbox, api
        self.keys = sandbox.directory("keys")

    def values(self, name: str, values: dict[str, object]) -> str:
        """Writes a values file. Helm reads its numbers as floats, unlike those of --set."""
        path = self.sandbox.work / f"{name}.json"
        path.write_text(json.dumps(values))
        return f"--values={path}"

    def install(self, release: str, namespace: str, *arguments: str) -> None:
        self.api.create_namespace(namespace)
        run("helm", "install", release, CHART, "--namespace", namespace, *arguments)

    def make_secrets(self, release: str, namespace: str) -> None:
        """Applies the output of make-secrets as a chart of its own, which saves installing kubectl."""
        path = self.sandbox.directory(f"path-{namespace}")
        (path / "geminga").symlink_to(self.sandbox.binary)
        environment = os.environ | {"PATH": f"{path}:{os.environ['PATH']}"}
        manifests = run(ROOT / "deploy/helm/make-secrets", self.keys, release, namespace, "pulsar.example", env=environment)
        (self.sandbox.directory(f"{namespace}/templates") / "secrets.yaml").write_text(manifests)
        (self.sandbox.work / namespace / "Chart.yaml").write_text("apiVersion: v2\nname: secrets\nversion: 1.0.0\n")
        run("helm", "install", "secrets", self.sandbox.work / namespace, "--namespace", namespace)

    def start(self, namespace: str) -> Namespace:
        pods = Namespace(self.sandbox, self.api, namespace)
        pods.start()
        return pods

    def client(self, host: str) -> Client:
        token = (self.keys / "admin.token").read_text()
        return Client(f"pulsar+ssl://{host}:6651", f"https://{host}:8443", self.keys / "client-ca.crt", token)


def scrape(api: ApiServer, pods: Namespace) -> None:
    """Reads every pod's metrics once, as its ServiceMonitor says."""
    scraped = []
    for monitor in api.items(pods.name, "servicemonitors"):
        (endpoint,) = monitor["spec"]["endpoints"]
        secret = endpoint.get("authorization", {}).get("credentials")
        token = api.data(pods.name, "secrets", secret["name"])[secret["key"]].decode() if secret else ""
        services = [
            each for each in pods.services if matches(monitor["spec"]["selector"]["matchLabels"], each["metadata"]["labels"])
        ]
        for service in services:
            target = next(port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
            for pod in pods.select(service["spec"]["selector"]):
                address = (pod.container.address, pod.port(target))
                if tls := endpoint.get("tlsConfig"):
                    ca = api.data(pods.name, "secrets", tls["ca"]["secret"]["name"])[tls["ca"]["secret"]["key"]].decode()
                    context = ssl.create_default_context(cadata=ca)
                    context.wrap_socket(socket.create_connection(address), server_hostname=tls["serverName"]).close()
                page = request(f"{endpoint['scheme']}://{address[0]}:{address[1]}{endpoint['path']}", token=token, tls=UNVERIFIED)
                assert "process_cpu_seconds_total" in page, pod.container.name
                scraped.append(pod.container.name)
    assert sorted(scraped) == sorted(pod.container.name for pod in pods.pods)


def plain_release(installer: Installer) -> None:
    """examples/trial.yaml, used through a forwarded port."""
    config = installer.values("config", {"broker": {"config": {"service": {"ledger_entries": 2_000_000}}}})
    installer.install("try", "plain", TRIAL, config, "--set=serviceMonitor.enabled=true")
    assert b"service.ledger_entries = 2000000\n" in installer.api.data("plain", "configmaps", "try-geminga-broker")["broker.toml"]
    assert "etcd_compaction" not in run("helm", "get", "manifest", "try", "--namespace=plain")
    pods = installer.start("plain")
    pods.expose(next(each for each in pods.services if each["metadata"]["name"] == "try-geminga-broker"), "127.0.0.1")
    Client("pulsar://localhost:6650", "http://localhost:8080").round_trip("plain")
    scrape(installer.api, pods)
    pods.stop()

    upgrade = ["upgrade", "try", CHART, "--namespace=plain", TRIAL, "--no-hooks"]
    refused("A cluster cannot be renamed", *upgrade, "--set=cluster=other")
    refused("cannot change its members", *upgrade, "--set=etcd.replicas=3")
    refused("cannot change its members", *upgrade, "--set=clusterTls.secretName=nodes")
    run(
        "helm",
        *upgrade,
        "--set=clusterTls.secretName=nodes,etcd.tls=false,bookie.replicas=4,tls.secretName=tls,tls.plainPorts=true",
    )


def checks_before_an_upgrade(installer: Installer, pods: Namespace) -> None:
    """Runs the hooks of an upgrade with a misspelt key."""
    upgrade = ["upgrade", "geminga", CHART, f"--namespace={pods.name}", "--reuse-values", "--dry-run=server", "--output=json"]
    hooks = json.loads(run("helm", *upgrade, "--set=bookie.config.store.write_cahce=32MiB"))["hooks"]
    assert len(hooks) == 2
    for hook in hooks:
        container = pods.create_pod({"spec": {"template": yaml.safe_load(hook["manifest"])}}, f"{hook['name']}-0").container
        done = subprocess.run([*installer.sandbox.arguments(container), *container.command], capture_output=True, text=True)
        status, text = (1, "write_cahce") if hook["name"].endswith("bookie") else (0, "are valid")
        assert done.returncode == status and text in done.stdout + done.stderr, done


def secure_release(installer: Installer) -> None:
    """examples/secure.yaml with three etcd members, used from outside through one address."""
    installer.install("geminga", "secure", SECURE, "--set=external.enabled=true,serviceMonitor.enabled=true")
    installer.make_secrets("geminga", "secure")
    pods = installer.start("secure")
    checks_before_an_upgrade(installer, pods)
    address = installer.sandbox.address()
    pods.expose(next(each for each in pods.services if each["spec"]["type"] == "LoadBalancer"), address)
    installer.sandbox.host_names.write_text(f"{address} pulsar.example\n")
    client = installer.client("pulsar.example")
    client.round_trip("secure")
    for number in range(12):
        assert json.loads(client.admin(f"persistent/public/default/secure-{number}/stats"))["msgInCounter"] == 1
    scrape(installer.api, pods)

    installer.sandbox.join_network()
    inside = installer.client("geminga-broker.secure.svc.cluster.local")
    inside.listener = "internal"
    inside.round_trip("direct")

    inside.token = ""
    try:
        inside.admin("tenants")
        raise AssertionError("a request without a token was served")
    except OSError as error:
        assert "401" in str(error), error
    broker = pods.component("broker")[0].container
    for port in (6650, 8080):
        assert socket.socket().connect_ex((broker.address, port)) != 0, f"the plain port {port} is open"
    level = installer.sandbox.execute(broker, "geminga", "admin", "cluster-level", "--config=/etc/geminga/broker.toml")
    assert len(re.findall(r"^(broker|bookie) .* running ", level, re.MULTILINE)) == 5, level
    pods.stop()


def external_release(installer: Installer, bucket: Container, keys: dict[str, str]) -> None:
    """The previous release's etcd as an external one, S3 instead of bookies, and a client that connects to each broker."""
    sandbox = installer.sandbox
    endpoints = [f"https://geminga-etcd-{index}.geminga-etcd.secure.svc.cluster.local:2379" for index in range(3)]
    values = {
        "cluster": "second",
        "storageClass": "object",
        "bookie": {"replicas": 0},
        "etcd": {"bundled": False},
        "externalEtcd": {
            "endpoints": endpoints,
            "caSecretName": "geminga-cluster-tls",
            "clientCertSecretName": "geminga-cluster-tls",
        },
        "offload": {"url": "s3://geminga/second", "endpoint": "http://s3:8333", "credentialsSecretName": "s3"},
        "backup": {
            "schedule": "@daily",
            "url": "s3://geminga/backups",
            "endpoint": "http://s3:8333",
            "credentialsSecretName": "s3",
            "tokenSecretName": "admin",
            "podLabels": {"team": "storage"},
        },
    }
    installer.install("second", "external", SECURE, installer.values("external", values))
    installer.make_secrets("second", "external")
    installer.api.call("api/v1/namespaces/external/secrets", {"metadata": {"name": "s3"}, "stringData": keys})
    sandbox.execute(bucket, *bucket.command)
    refused(
        "A cluster cannot be renamed", "upgrade", "second", CHART, "--namespace=external", "--reuse-values", "--set=cluster=other"
    )
    pods = installer.start("external")
    assert not pods.component("bookie")
    sandbox.join_network()
    client = installer.client("second-geminga-broker.external.svc.cluster.local")
    client.round_trip("inside")

    client.admin("persistent/public/default/inside-0/unload", "PUT")
    broker = pods.component("broker")[0].container
    broker.environment["GEMINGA_TOKEN"] = client.token
    offload(sandbox, broker, "inside-0", f"--http={client.http}", "--tls-ca-file=/run/geminga/tls/ca.crt")

    # The broker's container has the same files and variables as the job's.
    jobs = json.loads(installer.api.call("apis/batch/v1/namespaces/external/cronjobs"))["items"]
    for job, command in zip(jobs, ("create", "verify"), strict=True):
        spec = job["spec"]["jobTemplate"]["spec"]
        assert spec["activeDeadlineSeconds"] == 86400 and spec["template"]["metadata"]["labels"]["team"] == "storage"
        (container,) = spec["template"]["spec"]["containers"]
        assert container["args"][1] == command
        sandbox.execute(broker, "geminga", *container["args"])
    listed = sandbox.execute(broker, "geminga", "backup", "list", "s3://geminga/backups", "--endpoint=http://s3:8333", "-o=json")
    assert len(json.loads(listed)) == 1, listed
    pods.stop()


def check(sandbox: Sandbox) -> None:
    api = ApiServer(sandbox)
    os.environ |= {"KUBECONFIG": str(api.kubeconfig), "HOME": str(sandbox.directory("home"))}
    check_values()
    api.wait()
    installer = Installer(sandbox, api)
    installer.install("geminga", "options", SECURE, installer.values("options", OPTIONS))
    project = compose.load()
    bucket = compose.start_s3(sandbox, project)
    plain_release(installer)
    secure_release(installer)
    external_release(installer, bucket, project["services"]["s3"]["environment"])
