"""`check-config`, and what a server tells systemd."""

import os
import socket
import subprocess

import pytest

from harness import tools
from harness.server import Server
from harness.waiting import TIMEOUT_S

PERMANENT = 78
WRONG = [
    ("bookie", 'store.write_cahce = "32MiB"', "GM-6003"),
    ("bookie", "lease_ms = 1", "GM-6004"),
    ("bookie", 'metadata.url = "zk:2181"', "GM-6004"),
    ("bookie", 'log = "=="', "GM-6004"),
    ("broker", 'quorum = "2/3/2"', "GM-6004"),
    ("bookie", 'metadata.url = "etcd:127.0.0.1:2379"', "GM-6004"),
    ("broker", 'metadata.url = "etcd:https://127.0.0.1:2379"', "GM-6004"),
    ("broker", 'service.storage_class = "object"', "GM-6012"),
    ("standalone", 'broker.storage_class = "object"', "GM-6012"),
    ("broker", "threads = 1000", "GM-6004"),
    ("broker", 'metadata.ca_file = "missing.pem"', "GM-6005"),
    ("standalone", 'bind = "0.0.0.0"\nadvertised_host = "localhost"', "GM-6007"),
    ("standalone", 'otlp_endpoint = "collector"', "GM-6004"),
    ("standalone", 'bookie.write_cache = "1B"', "GM-6004"),
]


@pytest.fixture
def geminga(binary, tmp_path):
    def run(*arguments, **variables):
        command = [binary, *arguments]
        return subprocess.run(
            command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, timeout=TIMEOUT_S
        )

    return run


def test_the_example_is_valid_for_each_role(geminga):
    example = tools.REPOSITORY / "deploy/geminga.example.toml"
    checked = geminga("check-config", example)
    assert (checked.returncode, checked.stdout.count("are valid")) == (0, 3)
    assert geminga("check-config", example, GEMINGA_BOOKIE_LEASE_MS="1").returncode == 1
    assert geminga("check-config", example, "--role=broker", GEMINGA_BOOKIE_LEASE_MS="1").returncode == 0


def test_a_check_creates_nothing(geminga, tmp_path):
    (tmp_path / "file.toml").write_text("[standalone]\nsecure = true\n[bookie]")
    assert geminga("check-config", "file.toml").returncode == 0
    assert os.listdir(tmp_path) == ["file.toml"]


@pytest.mark.parametrize("role", ["broker", "bookie"])
def test_the_check_reads_the_files_of_mutual_tls(geminga, tmp_path, role):
    keys = "".join(f'tls.cluster_{name}_file = "missing.pem"\n' for name in ("ca", "cert", "key"))
    (tmp_path / "file.toml").write_text(f"[{role}]\n{keys}")
    checked = geminga("check-config", "file.toml")
    assert checked.returncode == 1 and "missing.pem" in checked.stderr


def test_an_empty_file_is_refused(geminga):
    assert "has no table" in geminga("check-config", os.devnull).stderr


@pytest.mark.parametrize(("role", "setting", "code"), WRONG)
def test_the_check_refuses_what_the_server_refuses(geminga, tmp_path, role, setting, code):
    (tmp_path / "file.toml").write_text(f"[{role}]\n{setting}")
    checked = geminga("check-config", "file.toml")
    assert checked.returncode == 1 and checked.stderr.count(code) == 1, checked.stderr
    started = geminga(role, "--config=file.toml")
    assert started.returncode == 1 and code in started.stderr
    assert geminga(role, "--config=file.toml", NOTIFY_SOCKET="/none").returncode == PERMANENT


@pytest.mark.parametrize("flags", [[], ["--mqtt-port=0"]])
def test_systemd_may_retry_an_address_that_the_host_lacks(geminga, flags):
    started = geminga("standalone", "--bind=192.0.2.1", "--insecure", *flags, NOTIFY_SOCKET="/none")
    assert started.returncode == 1 and started.stderr.count("cannot listen on") == 1, started.stderr


def test_systemd_learns_that_the_server_is_ready(binary, tmp_path_factory):
    directory = tmp_path_factory.mktemp("n")  # The path of a socket must be short.
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(directory / "s"))
        systemd.settimeout(TIMEOUT_S)
        with Server(binary, directory / "data", environment={"NOTIFY_SOCKET": systemd.getsockname()}):
            assert systemd.recv(100).split() == [b"READY=1"]
