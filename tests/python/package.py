"""Packages a binary, unpacks the tarball and the .deb, and sends a message through each with the example configuration.

package.py BINARY
"""

import os
import pathlib
import subprocess
import sys
import tempfile

import pulsar
from server import Server

ROOT = pathlib.Path(__file__).resolve().parents[2]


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


with tempfile.TemporaryDirectory() as directory:
    work = pathlib.Path(directory)
    tarball, deb = subprocess.check_output([ROOT / "deploy/package", work, os.path.abspath(sys.argv[1])], text=True).splitlines()
    (work / "tar").mkdir()
    subprocess.check_call(["tar", "-xzf", tarball, "--strip-components=1", "-C", work / "tar"])
    check(work / "tar", work / "tar-data")
    subprocess.check_call(["dpkg", "-x", deb, work / "deb"])
    assert "libc6" in subprocess.check_output(["dpkg", "-f", deb, "Depends"], text=True)
    check(work / "deb/usr", work / "deb-data")
