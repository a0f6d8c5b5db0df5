"""Installs the .deb under systemd, and runs each unit with its sandbox options."""

import subprocess
from pathlib import Path

from .clients import request
from .commands import eventually, refused, run, until
from .load import Load

SETTINGS = Path("machine/etc/geminga")


def inside(*command):
    return ["nsenter", "--target", Path("pid").read_text().strip(), "--all", "env", "-i", "PATH=/usr/sbin:/usr/bin", *command]


def show(role, name):
    return run(*inside("systemctl", "show", f"geminga-{role}", "--value", f"--property={name}")).strip()


def fails_with_an_unknown_key(role):
    file = SETTINGS / f"{role}.toml"
    valid = file.read_text()
    file.write_text(f"{valid}\nwrite_cahce = 1\n")
    refused("failed", *inside("systemctl", "start", f"geminga-{role}"))
    assert (show(role, "ActiveState"), show(role, "NRestarts")) == ("failed", "0")
    file.write_text(valid)


def survives_crashes(*roles):
    run(*inside("systemctl", "start", *(f"geminga-{role}" for role in roles)))
    # The start ends only when the server is ready.
    request("http://127.0.0.1:8080/status.html")
    eventually(lambda: request("http://127.0.0.1:8080/admin/v2/brokers/health"))
    with Load("127.0.0.1") as load:
        load.start(["pulsar"])
        for role in roles:
            with load.through(f"crash of the only {role}"):
                run(*inside("systemctl", "kill", "--signal=KILL", f"geminga-{role}"))
                until(lambda role=role: (show(role, "NRestarts"), show(role, "ActiveState")) == ("1", "active"), "it restarts")
    for role in roles:
        run(*inside("systemctl", "stop", f"geminga-{role}"))
        assert show(role, "Result") == "success"


def check():
    run(*inside("sh", "-c", "dpkg --install /srv/*.deb"))
    for role in ("standalone", "broker", "bookie"):
        fails_with_an_unknown_key(role)
    survives_crashes("standalone")
    with open("etcd.log", "w") as log:
        subprocess.Popen(["etcd"], stdout=log, stderr=log)
    (SETTINGS / "broker.env").write_text("GEMINGA_BROKER_QUORUM=1/1/1\n")
    survives_crashes("broker", "bookie")
    run(*inside("dpkg", "--purge", "geminga"))
