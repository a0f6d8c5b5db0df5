"""Tests transactions with the official Java client. The programs are in the package `transactions` of tests/clients/java.

cases      short cases against a standalone server with token authentication
guide      the program of docs/guides/pipeline.md
transfers  a consume-transform-produce workload on a cluster, while brokers and bookies are killed in turn
"""

import os
import random
import subprocess
import time
from pathlib import Path

import pytest

from clients.java_program import JavaProgram
from harness.cluster import Cluster
from harness.names import NAMESPACE
from harness.presets import write_config
from harness.security import SECRET, token
from harness.server import Server
from harness.tools import GUIDES
from harness.waiting import wait_until

from .brokers import coordinator_owner, service_url, two_brokers

pytestmark = pytest.mark.slow(3)

CONFIG = """
[standalone]
auth = {{ token_secret_key_file = "{root}/secret.key", super_users = ["admin"] }}
offload = {{ url = "file://{root}/bucket", deletion_lag_s = 0 }}
"""


def abort_from_command_line(server: Server, logged_id: str, topic: str) -> None:
    """Finds and aborts an open transaction. `logged_id` is its id as the Java client prints it."""

    def admin(line: str, *expected: str, status: int = 0) -> str:
        command = [server.binary, "admin", *line.split(), "--http", server.http]
        done = subprocess.run(command, env=os.environ | {"GEMINGA_TOKEN": token("admin")}, capture_output=True, text=True)
        output = " ".join((done.stdout + done.stderr).split())
        assert done.returncode == status and all(text in output for text in expected), f"{line}: {output}"
        return output

    short_id = logged_id.strip("()").replace(",", ":")
    admin(f"explain {topic} --subscription sub", f"geminga admin transactions show {short_id}")
    admin("transactions list", f" {short_id} OPEN ann")
    assert "OPEN" not in admin("transactions list --older-than 1h")
    admin(f"transactions show {logged_id}", "Timeout: 10m", f"FIRST MESSAGE {topic}", f"{topic} sub")
    admin(f"transactions abort {short_id}", "Aborted")
    admin("transactions show 0:999999999", "GM-", status=1)
    admin("transactions abort 17", "not a transaction id", status=2)


def test_cases(binary: str, classpath: str, tmp_path: Path) -> None:
    (tmp_path / "secret.key").write_bytes(SECRET)
    (tmp_path / "bucket").mkdir()
    tokens = [token(role) for role in ("admin", "ann", "bob")]
    with (
        Server(binary, tmp_path / "data", write_config(tmp_path, CONFIG.format(root=tmp_path))) as server,
        JavaProgram(classpath, "transactions.Semantics", server.url, server.http, ".*", *tokens) as program,
    ):
        line = program.read()
        while line.startswith(("restart", "abort")):
            if line == "restart":
                server.restart()
            else:
                abort_from_command_line(server, *line.split()[1:])
            line = program.ask("done")
        print(f"figure: transactions: {line}", flush=True)
        program.expect_success()


def test_guide(binary: str, classpath: str, tmp_path: Path) -> None:
    with (
        Server(binary, tmp_path / "data") as server,
        JavaProgram(classpath, str(GUIDES / "Pipeline.java"), server.url, server.http) as program,
    ):
        print(program.read(), flush=True)
        program.expect_success()


def restart_broker(nodes: Cluster, name: str) -> None:
    """Starts a broker and gives it half of the bundles, so that transactions span both brokers again."""
    (survivor,) = nodes.names("broker")
    nodes.start_broker(name)
    wait_until(lambda: len(nodes.rest(survivor, "GET", "/admin/v2/brokers")) == 2, "both brokers")
    for bundle in nodes.owned_bundles(survivor)[::2]:
        nodes.move(bundle, survivor, name)


def test_transfers(binary: str, classpath: str, tmp_path: Path, etcd: str, seed: int, long: bool) -> None:
    kills = 20 if long else 2
    choices = random.Random(seed)
    with (
        two_brokers(binary, etcd, tmp_path, ["transfers", "bookings"]) as nodes,
        JavaProgram(classpath, "transactions.Transfers", service_url(nodes)) as program,
    ):
        program.ask("progress")
        for number in range(kills):
            role = "bookie" if number % 2 else "broker"
            victim = choices.choice(nodes.names(role)) if number else coordinator_owner(nodes)
            nodes.kill(victim)
            killed = time.monotonic()
            progress = program.ask("progress")
            print(f"{time.monotonic() - killed:.0f} s after the kill of {victim}, {progress}", flush=True)
            if role == "bookie":
                nodes.start_bookie(victim)
            else:
                restart_broker(nodes, victim)
            program.ask("progress")
        print(f"figure: transactions under {kills} kills: {program.ask('finish')}", flush=True)
        program.expect_success()
        stats = f"/admin/v2/persistent/{NAMESPACE}/transfers/partitioned-stats?getPreciseBacklog=true"
        wait_until(lambda: nodes.rest("broker-0", "GET", stats)["subscriptions"]["bank"]["msgBacklog"] == 0, "an empty backlog")
        for name in nodes.running:
            nodes.assert_running(name)
