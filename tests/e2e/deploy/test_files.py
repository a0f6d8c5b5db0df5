"""Checks the deployment files with their own tools, without running them."""

import json
import re
import shutil
from pathlib import Path

import pytest

from harness import tools

from . import images
from .commands import ROOT, refused, run
from .kubernetes import CHART, SECURE, SMALL, TRIAL

pytestmark = pytest.mark.full
UNITS = ROOT / "deploy/systemd"
EXTERNAL_ETCD = "etcd.bundled=false,externalEtcd.endpoints="

# Values that differ from examples/secure.yaml, and a part of the error that they must cause.
FUNCTIONS = "--set=functions.enabled=true,functions.tlsSecretName=a,functions.tokenSecretName=b"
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
    "functions.enabled=true": "need functions.tlsSecretName",
    "functions.enabled=true,functions.tlsSecretName=t": "need functions.tokenSecretName",
}


def test_chart_values():
    tools.require("helm")
    for values in ([TRIAL], [SECURE], [SECURE, SMALL]):
        run("helm", "lint", "--strict", CHART, *values)
    refused("or set insecure=true", "helm", "template", "geminga", CHART)
    refused("Choose another release name", "helm", "template", "a" * 40, CHART, SECURE)
    for values, message in REFUSED.items():
        refused(message, "helm", "template", "geminga", CHART, SECURE, "--set", values)


@pytest.mark.parametrize(
    ("flags", "text", "is_present"),
    [
        ("--kube-version=1.34.0", "ClusterRole", True),
        ("--kube-version=1.35.0", "ClusterRole", False),
        ("--kube-version=1.34.0 --is-upgrade", "ClusterRole", False),
        ("--is-upgrade --set=bookie.zoneFromNode=true", "ClusterRole", True),
        ("--set=broker.resources.requests.cpu=1.5", "capacity_millicores = 1500\n", True),
        ("--set=broker.resources.requests.cpu=250m", "capacity_millicores = 250\n", True),
        ("--set=image.tag=0.3.0", "capacity_millicores", False),
        ("--set=image.tag=0.3@sha256:0", "capacity_millicores", False),
        ("--set=bookie.zoneFromNode=true", "node-zone", True),
        ("--set=bookie.zoneFromNode=true,image.tag=0.3.0", "node-zone", False),
        ("--set-json=broker.config.service.ledger_entries=2e6", "service.ledger_entries = 2000000\n", True),
        ("", "etcd_compaction", False),
        ("", "function_workers", False),
        (FUNCTIONS, 'function_workers = ["https://geminga-functions.default.svc.cluster.local:6750"]', True),
        (FUNCTIONS, "--tls-key-file=/run/geminga/tls/tls.key --token-file=/run/geminga/token/token", True),
    ],
)
def test_chart_manifests(flags, text, is_present):
    tools.require("helm")
    assert (text in run("helm", "template", "geminga", CHART, SECURE, *flags.split())) == is_present


def test_the_check_of_an_upgrade_sees_the_brokers_listeners():
    tools.require("helm")
    flags = ["--set=kafka.enabled=true,kafka.listeners={wrong}", "--show-only=templates/check-config.yaml"]
    assert 'GEMINGA_BROKER_KAFKA_LISTENERS="wrong"' in run("helm", "template", "geminga", CHART, TRIAL, *flags)


@pytest.mark.parametrize("release", ["0.2", "0.3", "0.4"])
def test_the_values_of_earlier_charts_still_render(release, tmp_path):
    """As with --reuse-values, the keys that this chart has added are missing."""
    tools.require("helm")
    run("tar", "-xf", ROOT / f"tests/upgrade/{release}/chart.tar.xz", "-C", tmp_path)
    shutil.copytree(CHART, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("values.yaml", "examples"))
    assert "geminga-rollout" in run("helm", "template", "geminga", tmp_path, f"--values={tmp_path}/examples/secure.yaml")


def test_dockerfile():
    assert f"FROM rust:{images.setting('rust-version')}-" in images.DOCKERFILE.read_text(), "it builds with another Rust version"
    assert images.instructions("USER") == ["65532:65532"]
    context = re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    members = re.findall(r'"([^"/]+)[^"]*"', re.findall(r"^members = \[(.*?)\]", images.MANIFEST, re.MULTILINE | re.DOTALL)[0])
    missing = {*members, "Cargo.toml", "Cargo.lock", "LICENSE"} - set(context)
    assert not missing, f".dockerignore excludes {missing}"


@pytest.mark.parametrize("files", [["compose.yaml"], ["compose.yaml", "without-bookies.yaml"]])
def test_compose_files(files):
    tools.require("docker-compose")
    flags = [f"--file={ROOT}/deploy/compose/{name}" for name in files]
    services = json.loads(run("docker-compose", *flags, "config", "--format=json"))["services"].values()
    (build,) = (service["build"] for service in services if "build" in service)
    assert Path(build["context"]) == ROOT and ROOT / build["dockerfile"] == images.DOCKERFILE
    assert {port["host_ip"] for service in services for port in service.get("ports", [])} == {"127.0.0.1"}


def test_compose_adds_a_function_worker():
    tools.require("docker-compose")
    flags = [f"--file={ROOT}/deploy/compose/{name}" for name in ("compose.yaml", "functions.yaml")]
    services = json.loads(run("docker-compose", *flags, "config", "--format=json"))["services"]
    assert Path(services["functions"]["build"]["context"], "Dockerfile").exists() and "ports" not in services["functions"]
    assert {"GEMINGA_BROKER_SERVICE_FUNCTION_WORKERS", "TMPDIR"} <= set(services["broker-2"]["environment"])


def test_units(tmp_path):
    """Installs the files below an empty root, because systemd-analyze looks for the binary."""
    tools.require("systemd-analyze")
    root = tmp_path
    shutil.copytree("/lib/systemd/system", root / "usr/lib/systemd/system", symlinks=True)
    (root / "etc").mkdir()
    run("install", "-D", shutil.which("true"), root / "usr/bin/geminga")
    for unit in UNITS.glob("*.service"):
        shutil.copy(unit, root / "usr/lib/systemd/system")
        # verify only warns about an unknown key or a bad value.
        warnings = run("sh", "-c", '"$@" 2>&1', "-", "systemd-analyze", "verify", f"--root={root}", unit.name)
        assert not warnings, warnings
        run("systemd-analyze", "security", "--offline=true", "--threshold=20", f"--root={root}", unit.name)
    run("systemd-sysusers", "--dry-run", f"--root={root}", UNITS / "geminga.sysusers.conf")
