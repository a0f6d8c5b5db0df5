"""Packages a binary, unpacks the tarball and the .deb, and sends a message through each with the example configuration."""

import subprocess

import pulsar
import pytest

from harness import tools
from harness.server import Server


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
    server = Server(prefix / "bin/geminga", data, config=prefix / "share/geminga/geminga.example.toml").start()
    try:
        client = pulsar.Client(server.url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
        consumer = client.subscribe("greetings", "me")
        client.create_producer("greetings").send(b"hello")
        assert consumer.receive(30_000).data() == b"hello"
        client.close()
    finally:
        server.stop()


@pytest.mark.full
@pytest.mark.slow(2)
def test_tarball_and_deb(binary, tmp_path):
    tools.require("dpkg-shlibdeps")
    tarball, deb = subprocess.check_output([tools.REPOSITORY / "deploy/package", tmp_path, binary], text=True).splitlines()
    (tmp_path / "tar").mkdir()
    subprocess.check_call(["tar", "-xzf", tarball, "--strip-components=1", "-C", tmp_path / "tar"])
    check(tmp_path / "tar", tmp_path / "tar-data")
    subprocess.check_call(["dpkg", "-x", deb, tmp_path / "deb"])
    assert "libc6" in subprocess.check_output(["dpkg", "-f", deb, "Depends"], text=True)
    check(tmp_path / "deb/usr", tmp_path / "deb-data")
