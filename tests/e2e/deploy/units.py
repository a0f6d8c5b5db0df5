"""Verifies the systemd units, and runs their commands with only their own directories writable."""

import shlex
import shutil
from pathlib import Path

from .clients import Client, request
from .sandbox import ROOT, Container, Sandbox, eventually, run

UNITS = ROOT / "deploy/systemd"
DIRECTORIES = {"StateDirectory": "/var/lib", "CacheDirectory": "/var/cache"}


def analyze(sandbox: Sandbox) -> None:
    """Installs the files below an empty root, because systemd-analyze looks for the binary."""
    root = sandbox.directory("system")
    shutil.copytree("/lib/systemd/system", root / "usr/lib/systemd/system", symlinks=True)
    sandbox.directory("system/etc")
    shutil.copy(shutil.which("true") or "", sandbox.directory("system/usr/bin") / "geminga")
    for unit in UNITS.glob("*.service"):
        shutil.copy(unit, root / "usr/lib/systemd/system")
        # verify only warns about an unknown key or a bad value.
        warnings = run("sh", "-c", '"$@" 2>&1', "-", "systemd-analyze", "verify", f"--root={root}", unit.name)
        assert not warnings, warnings
        run("systemd-analyze", "security", "--offline=true", "--threshold=20", f"--root={root}", unit.name)
    run("systemd-sysusers", "--dry-run", f"--root={root}", UNITS / "geminga.sysusers.conf")


def service(sandbox: Sandbox, role: str, name: str, environment: dict[str, str]) -> Container:
    """A unit on a host of its own, with the packaged example as its configuration."""
    lines = (UNITS / f"geminga-{role}.service").read_text().splitlines()
    unit = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
    files: dict[str, Path] = {
        "/usr/bin/geminga": sandbox.binary,
        f"/etc/geminga/{role}.toml": ROOT / "deploy/geminga.example.toml",
    }
    volumes = {f"{parent}/{unit[key]}": sandbox.directory(f"{name}/{key}") for key, parent in DIRECTORIES.items() if key in unit}
    command = shlex.split(unit["ExecStart"])
    return Container(name, sandbox.address(), command, files, volumes, environment, unit.get("WorkingDirectory", "/"))


def use(server: Container) -> None:
    client = Client(f"pulsar://{server.address}:6650", f"http://{server.address}:8080")
    eventually(lambda: client.admin("brokers/health"))
    client.round_trip("unit")


def check(sandbox: Sandbox) -> None:
    analyze(sandbox)
    standalone = service(sandbox, "standalone", "standalone", {})
    process = sandbox.start(standalone)
    use(standalone)
    process.stop()

    data = {"/data": sandbox.directory("etcd")}
    sandbox.start(Container("etcd", "127.0.0.1", ["/etcd", "--data-dir=/data"], {"/etcd": sandbox.etcd}, data))
    bookies = [service(sandbox, "bookie", name, {"GEMINGA_BOOKIE_STORE_ID": name}) for name in ("one", "two", "three")]
    broker = service(sandbox, "broker", "broker", {})
    processes = [sandbox.start(node) for node in (broker, *bookies)]
    for bookie in bookies:
        eventually(lambda bookie=bookie: request(f"http://{bookie.address}:8000/ready"))
    use(broker)
    for process in processes:
        process.stop()
