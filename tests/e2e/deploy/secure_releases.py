"""Releases with TLS and tokens: their ports, metrics, an external etcd, S3, and a restore of the chart's own backup."""

import json
import os
import re
import socket
import ssl
import subprocess

from .clients import Client, offload, request
from .commands import LIMIT_S, eventually, refused, run, until
from .kubernetes import CHART, KEYS, SECURE, SMALL, TEST_HOST, WAIT, Release, create, values

S3_KEYS = {"AWS_ACCESS_KEY_ID": "geminga", "AWS_SECRET_ACCESS_KEY": "geminga-secret"}
S3 = {"endpoint": f"http://{TEST_HOST}:8333", "credentialsSecretName": "s3"}
BACKUPS = "s3://geminga/backups"
# The external address of the first release.
NODE = "10.200.0.11"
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


def validate_options():
    # The Prometheus operator's definition is in no package, so this one accepts any fields.
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    create("apiextensions.k8s.io/v1", "CustomResourceDefinition", "servicemonitors.monitoring.coreos.com", spec=definition)
    release = Release("options")
    backup = values({"backup": {"schedule": "@daily", "url": BACKUPS, "tokenSecretName": "admin", **S3}})
    manifests = run(*release.helm("template", CHART, SECURE, values(OPTIONS), backup))
    eventually(lambda: run(*release.kubectl, "create", "--dry-run=server", "--filename=-", input=manifests))


def selector(labels):
    return "--selector=" + ",".join(f"{key}={value}" for key, value in labels.items())


def scrape(release):
    """Reads every pod's metrics once, as its ServiceMonitor says."""
    scraped = []
    for monitor in release.get("servicemonitors")["items"]:
        (endpoint,) = monitor["spec"]["endpoints"]
        for service in release.get("services", selector(monitor["spec"]["selector"]["matchLabels"]))["items"]:
            target = next(port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
            for pod in release.get("pods", selector(service["spec"]["selector"]))["items"]:
                port = next(it["containerPort"] for it in pod["spec"]["containers"][0]["ports"] if it["name"] == target)
                assert "process_cpu_seconds_total" in read_metrics(release, endpoint, pod["status"]["podIP"], port)
                scraped.append(pod["metadata"]["name"])
    assert sorted(scraped) == [name for component in ("bookie", "broker", "etcd") for name in release.pods(component)]


def read_metrics(release, endpoint, host, port):
    token = release.secret(endpoint["authorization"]["credentials"]) if "authorization" in endpoint else ""
    context = None
    if tls := endpoint.get("tlsConfig"):
        context = ssl.create_default_context(cadata=release.secret(tls["ca"]["secret"]))
        context.wrap_socket(socket.create_connection((host, port)), server_hostname=tls["serverName"]).close()
        context.check_hostname = False
    return request(f"{endpoint['scheme']}://{host}:{port}{endpoint['path']}", token=token, tls=context)


def client_of(host, pulsar=6651, https=8443):
    token = (KEYS / "admin.token").read_text()
    return Client(f"pulsar+ssl://{host}:{pulsar}", f"https://{host}:{https}", KEYS / "client-ca.crt", token)


def login(release):
    return [f"--http=https://{release.host}:8443", f"--tls-ca-file={KEYS}/client-ca.crt", f"--token-file={KEYS}/admin.token"]


def start_s3():
    os.environ |= S3_KEYS
    os.mkdir("s3")
    with open("s3.log", "w") as log:
        command = ["weed", "mini", "-dir=s3", f"-ip={TEST_HOST}", "-admin.ui=false", "-webdav=false"]
        subprocess.Popen(command, stdout=log, stderr=log, env=os.environ | {"TMPDIR": os.path.abspath("s3")})
    shell = ["weed", "shell", f"-master={TEST_HOST}:9333", f"-filer={TEST_HOST}:8888"]
    until(lambda: "created bucket" in run(*shell, input="s3.bucket.create -name geminga\n"), "the bucket exists")


def install(release, settings):
    release.make_secrets(NODE)
    create("v1", "Secret", "s3", release.namespace, stringData=S3_KEYS)
    create("v1", "Secret", "admin", release.namespace, stringData={"token": (KEYS / "admin.token").read_text()})
    run(*release.helm("install", CHART, SECURE, SMALL, values(settings), *WAIT))
    release.await_ready("broker", 2)
    eventually(lambda: client_of(release.host).admin("brokers/health"))


def check_access(release):
    ports = {it["name"]: it["nodePort"] for it in release.get("service", "geminga-broker-external")["spec"]["ports"]}
    outside = client_of(NODE, ports["pulsar-tls"], ports["https"])
    outside.round_trip("secure")
    for number in range(12):
        assert json.loads(outside.admin(f"persistent/public/default/secure-{number}/stats"))["msgInCounter"] == 1
    inside = client_of(release.host)
    inside.listener = "internal"
    inside.round_trip("direct")
    refused("GM-7001", "geminga", "admin", "tenants", "list", *login(release)[:2])
    for pod in release.pods("broker").values():
        assert all(socket.socket().connect_ex((pod["status"]["podIP"], port)) for port in (6650, 8080)), "a plain port is open"
    level = run(*release.inside_broker, "geminga", "admin", "cluster-level", "--config=/etc/geminga/broker.toml")
    assert len(re.findall(r"^(broker|bookie) .* running ", level, re.MULTILINE)) == 5, level


def back_up_under_load(release):
    """Runs the chart's jobs, and returns the number of messages that were acknowledged before."""
    client = client_of(release.host).connect()
    client.subscribe("orders", "check").close()
    producer = client.create_producer("orders")
    sent = 0

    def send(count):
        nonlocal sent
        for _ in range(count):
            producer.send(str(sent).encode())
            sent += 1
        return sent

    before = send(200)
    for name in ("backup", "verify"):
        run(*release.kubectl, "create", "job", name, f"--from=cronjob/geminga-{name}")
        until(lambda name=name: send(10) and release.get("job", name)["status"].get("succeeded"), f"the job {name} succeeds")
        spec = release.get("job", name)["spec"]
        assert spec["activeDeadlineSeconds"] == 86400 and spec["template"]["metadata"]["labels"]["team"] == "storage"
    client.close()
    return before


def restore_without_bookies(release, count):
    """Uses the first release's etcd as an external one."""
    endpoints = [f"https://geminga-etcd-{number}.geminga-etcd.secure.svc.cluster.local:2379" for number in range(3)]
    etcd = {"endpoints": endpoints, "caSecretName": "geminga-cluster-tls", "clientCertSecretName": "geminga-cluster-tls"}
    storage = {"storageClass": "object", "bookie": {"replicas": 0}, "offload": {"url": "s3://geminga/second", **S3}}
    install(release, {"cluster": "second", "etcd": {"bundled": False}, "externalEtcd": etcd, **storage})
    refused("A cluster cannot be renamed", *release.upgrade("--set=cluster=other"))
    run("geminga", "restore", BACKUPS, f"--endpoint={S3['endpoint']}", *login(release))
    client = client_of(release.host)
    connection = client.connect()
    consumer = connection.subscribe("orders", "check")
    assert [int(consumer.receive(1000 * LIMIT_S).data()) for _ in range(count)] == list(range(count))
    connection.close()
    client.round_trip("inside")
    client.admin("persistent/public/default/inside-0/unload", "PUT")
    offload([], "inside-0", *login(release))


def check():
    validate_options()
    start_s3()
    with Release("secure") as release:
        backup = {"schedule": "@yearly", "url": BACKUPS, "tokenSecretName": "admin", "podLabels": {"team": "storage"}, **S3}
        external = {"enabled": True, "type": "NodePort"}
        install(release, {"external": external, "serviceMonitor": {"enabled": True}, "backup": backup})
        check_access(release)
        scrape(release)
        count = back_up_under_load(release)
    with Release("external", "second") as release:
        restore_without_bookies(release, count)
