"""Runs the deployment files on Kubernetes, Docker and systemd. Each case starts its own platform."""

import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from harness import processes, tools
from upgrade.releases import RELEASES

from .commands import ROOT, run
from .images import WORKER, Images

pytestmark = [pytest.mark.full, pytest.mark.slow(8)]
KUBERNETES = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet", "kubectl", "coredns"]
NAMESPACES = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc"]


@pytest.fixture
def platform(tmp_path):
    """A directory that an unprivileged user can reach. Only its logs are kept."""
    with tempfile.TemporaryDirectory(prefix="geminga-platform.", dir="/var/tmp") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)
        for log in [*Path(directory).glob("*.log"), *Path(directory).glob("data/containers/*/*.log")]:
            shutil.copy(log, tmp_path)
        for pods in Path(directory).glob("node*/log/pods"):
            shutil.copytree(pods, tmp_path / "pods", dirs_exist_ok=True)


def require_cgroups(directory, reason):
    probe = f'rmdir "$(mktemp -d -p {directory})"'
    if not (tools.may_install() and tools.succeeds(*NAMESPACES, "sh", "-c", probe)):
        raise tools.NotPossible(f"it needs root on Debian, namespaces and {reason}")
    tools.require("catatonit", "ip", "pgrep")


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    require_cgroups("/sys/fs/cgroup/memory", "writable cgroups of version 1")
    tools.require("iptables")
    network = "ip link add type bridge && ip link add type veth && iptables -t nat -A POSTROUTING -j MASQUERADE"
    if not tools.succeeds(*NAMESPACES, "--user", "--map-root-user", "sh", "-c", network):
        raise tools.NotPossible("containers need user namespaces with bridges and NAT")
    tools.require("buildah", "runc", "openssl", "weed")
    return Images(tmp_path_factory.mktemp("images"))


@pytest.fixture(scope="module")
def archives(images, binary, tables_program):
    return [images.geminga(binary), images.etcd()]


def start(kind, platform, *scenario, nodes=1):
    command = [Path(__file__).with_name("platforms") / "run", kind, platform, sys.executable, "-u", "-m", "e2e.deploy.main"]
    processes.run(*command, *scenario, environment={"NODES": str(nodes)})


def provide(platform, archives, programs):
    run("install", "-Dt", platform / "images", *archives)
    run("install", "-Dt", platform / "bin", *tools.unpack_debian("containerd").glob("usr/bin/*"), *programs)


@pytest.mark.parametrize(
    "scenario", ["short", *(pytest.param(name, marks=pytest.mark.long) for name in ("events", "upgrade", "secure"))]
)
def test_kubernetes(binary, images, archives, platform, scenario):
    earlier = [images.geminga(RELEASES[-1].binary(), f"{RELEASES[-1].version}.0")] if scenario == "upgrade" else []
    start_kubernetes(platform, binary, [*archives, *earlier, images.pause()], scenario)


def start_kubernetes(platform, binary, archives, scenario):
    tools.require(*KUBERNETES, "helm")
    provide(platform, archives, [*map(shutil.which, KUBERNETES), tools.install_etcd("3.6")])
    plugins = tools.unpack_debian("containernetworking-plugins") / "usr/lib/cni"
    run("install", "-Dt", platform / "cni", *(plugins / name for name in ("ptp", "host-local", "loopback")))
    (platform / "bin/geminga").symlink_to(binary)
    (platform / "bin/steady").symlink_to(tools.go_program("steady"))
    start("kubernetes", platform, scenario, nodes=1 if scenario == "short" else 3)


def start_docker(platform, archives, scenario):
    tools.require("docker-compose")
    provide(platform, archives, [it for it in tools.unpack_debian("docker.io").glob("usr/*bin/*") if not it.is_symlink()])
    start("docker", platform, scenario)


def test_docker(images, archives, platform):
    start_docker(platform, [*archives, images.seaweedfs()], "compose")


@pytest.fixture(scope="module")
def worker_archive(images):
    tools.require("javac", "mvn")
    run(WORKER / "install", timeout=None)
    return images.functions()


@pytest.fixture
def function_platform(platform, monkeypatch):
    """Has the guide's function as `count.jar`. The scenario's `pulsar-admin` uses the jars that are installed here."""
    jars = Path(run(WORKER / "install").strip().split(":")[1]).parent
    run(WORKER / "install", "admin", timeout=None)
    monkeypatch.setenv("GEMINGA_FUNCTIONS_HOME", str(jars.parent))
    tools.compile_java(jars, platform / "classes", tools.GUIDES / "functions/WordCount.java")
    run("jar", "cf", platform / "count.jar", "-C", platform / "classes", ".")
    return platform


@pytest.mark.long
def test_functions_with_compose(images, archives, worker_archive, function_platform):
    start_docker(function_platform, [*archives, worker_archive, images.seaweedfs()], "compose-functions")


@pytest.mark.long
def test_functions_with_helm(binary, images, archives, worker_archive, function_platform):
    start_kubernetes(function_platform, binary, [*archives, worker_archive, images.pause()], "functions")


@pytest.mark.long
def test_the_real_build_stage(images, platform, tmp_path):
    start_docker(platform, [Images(tmp_path).geminga()], "standalone")


@pytest.mark.long
def test_systemd(binary, tables_program, platform):
    require_cgroups("/sys/fs/cgroup", "writable cgroups")
    tools.require("debootstrap", "systemd-nspawn", "dpkg-shlibdeps")
    system = tools.CACHE / "debian-12"
    with tools.locked(system.name):
        if not (system / "complete").exists():
            shutil.rmtree(system, ignore_errors=True)
            packages = "--include=systemd,systemd-sysv,dbus,ca-certificates"
            run("unshare", "--mount", "debootstrap", "--variant=minbase", packages, "bookworm", system)
            (system / "complete").touch()
    run("cp", "-a", system, platform / "machine")
    run(ROOT / "deploy/package", platform / "machine/srv", binary, tables_program)
    run("install", "-Dt", platform / "bin", tools.install_etcd("3.6"))
    start("systemd", platform, "units")
