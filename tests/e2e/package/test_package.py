"""Packages a binary, unpacks or installs the tarball and the .deb, and sends a message through each."""

import os
import platform
import shutil
import socket
import subprocess
from pathlib import Path

import pulsar
import pytest

from e2e.tables.table import Table
from harness import tools
from harness.processes import run
from harness.server import Server

pytestmark = [pytest.mark.full, pytest.mark.slow(2)]


def check(prefix, data):
    for name in (
        "bash-completion/completions/geminga",
        "zsh/vendor-completions/_geminga",
        "fish/vendor_completions.d/geminga.fish",
    ):
        assert "standalone" in (prefix / "share" / name).read_text(), name
    assert "Apache License" in (prefix / "share/doc/geminga/copyright").read_text()
    for role in ("broker", "bookie", "standalone"):
        assert f"geminga {role}" in (prefix / f"lib/systemd/system/geminga-{role}.service").read_text(), role
    assert (prefix / "lib/sysusers.d/geminga.conf").read_text().startswith("u geminga ")
    for name in ("alerts.yml", "dashboards/overview.json"):
        assert "geminga_publish_latency_seconds" in (prefix / "share/geminga/grafana" / name).read_text(), name
    (bucket := Path(f"{data}-bucket")).mkdir()
    # The server must find `geminga-tables` beside itself.
    environment = {"PATH": "", "GEMINGA_STANDALONE_OFFLOAD_URL": f"file://{bucket}"}
    example = prefix / "share/geminga/geminga.example.toml"
    server = Server(prefix / "bin/geminga", data, config=example, environment=environment).start()
    try:
        client = pulsar.Client(server.url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
        consumer = client.subscribe("greetings", "me")
        client.create_producer("greetings").send(b"hello")
        assert consumer.receive(30_000).data() == b"hello"
        client.close()
        table = Table.of(server, "public/default/greetings")
        table.enable()
        assert table.values(1) == [{"value": b"hello"}]
    finally:
        server.stop()


@pytest.fixture(scope="module")
def packages(binary, tables_program, tmp_path_factory):
    tools.require("dpkg-shlibdeps")
    command = [tools.REPOSITORY / "deploy/package", tmp_path_factory.mktemp("packages"), binary, tables_program]
    # A debug build is large, and takes a minute to compress at the usual levels.
    quick = {"GZIP": "-1", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}
    return subprocess.check_output(command, text=True, env=os.environ | quick).splitlines()


def test_tarball_and_deb(packages, tmp_path):
    tarball, deb = packages
    (tmp_path / "tar").mkdir()
    subprocess.check_call(["tar", "-xzf", tarball, "--strip-components=1", "-C", tmp_path / "tar"])
    check(tmp_path / "tar", tmp_path / "tar-data")
    subprocess.check_call(["dpkg", "-x", deb, tmp_path / "deb"])
    assert "libc6" in subprocess.check_output(["dpkg", "-f", deb, "Depends"], text=True)
    check(tmp_path / "deb/usr", tmp_path / "deb-data")


def test_the_deb_creates_the_user_and_the_configuration(packages, tmp_path):
    tomllib = pytest.importorskip("tomllib")
    root = tmp_path / "root"
    for name in ("etc/passwd", "etc/group", "var/lib/dpkg/status", "var/lib/geminga/data"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()
    tools.require("bwrap")
    # Only the scratch root is writable, so a faulty script cannot change this machine.
    confined = ["bwrap", "--ro-bind", "/", "/", "--dev", "/dev", "--tmpfs", "/run", "--unshare-net", "--bind", root, root]
    if os.getuid() != 0 or not tools.succeeds(*confined, "true"):
        raise tools.NotPossible("dpkg needs root and a mount namespace")
    dpkg = [*confined, "dpkg", f"--root={root}", "--log=/dev/null", "--force-script-chrootless,depends,bad-path"]

    subprocess.check_call([*dpkg, "--install", packages[1]])
    user, _, _, group, _, home, _ = (root / "etc/passwd").read_text().split(":")
    assert (user, home) == ("geminga", "/var/lib/geminga")
    example = tomllib.loads((tools.REPOSITORY / "deploy/geminga.example.toml").read_text())
    example["bookie"]["store"]["id"] = socket.gethostname()
    for role, table in example.items():
        config = root / f"etc/geminga/{role}.toml"
        assert tomllib.loads(config.read_text()) == {role: table}
        assert (config.stat().st_gid, config.stat().st_mode & 0o777) == (int(group), 0o640)

    config.write_text("# edited")
    subprocess.check_call([*dpkg, "--install", packages[1]])
    assert config.read_text() == "# edited"
    subprocess.check_call([*dpkg, "--purge", "geminga"])
    assert not config.parent.exists() and (root / "var/lib/geminga/data").exists()


@pytest.mark.long
def test_the_deb_runs_on_a_minimal_debian(packages, tmp_path):
    """The package is built against this machine's libraries, so the root has the same release."""
    system = platform.freedesktop_os_release()
    if os.getuid() != 0 or system["ID"] != "debian":
        raise tools.NotPossible("debootstrap needs root, and the package needs a Debian machine")
    tools.require("bwrap", "debootstrap")
    root = tmp_path / "root"
    inside = ["bwrap", "--bind", root, "/", "--dev", "/dev", "--proc", "/proc", "--unshare-pid", "--die-with-parent"]
    inside += ["--clearenv", "--setenv", "PATH", "/usr/sbin:/usr/bin", "--setenv", "DEBIAN_FRONTEND", "noninteractive"]
    try:
        # debootstrap's mounts end with the namespace.
        run("unshare", "--mount", "debootstrap", "--variant=minbase", system["VERSION_CODENAME"], root)
        shutil.copy(packages[1], root / "tmp/geminga.deb")
        shutil.copy("/etc/hosts", root / "etc/hosts")
        run(*inside, "apt-get", "install", "-qy", "--no-install-recommends", "/tmp/geminga.deb")
        run(*inside, "--unshare-net", "bash", "-c", Path(__file__).with_name("installed.sh").read_text())
    finally:
        shutil.rmtree(root, ignore_errors=True)
