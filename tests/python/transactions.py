"""Tests transactions with the official Java client. The programs are in the package `transactions` of tests/java.

cases      short cases against a standalone server with token authentication
guide      the program of docs/guides/pipeline.md
transfers  a consume-transform-produce workload on a cluster, while brokers and bookies are killed in turn
"""

import argparse
import os
import random
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import SMALL
from guides import GUIDES
from java_program import JavaProgram
from nodes import NAMESPACE, TIMEOUT, Nodes, scratch, wait_for
from secure_clients import SECRET, token
from server import Server

PARTITIONS = 4
COORDINATOR = "persistent/pulsar/system/transaction_coordinator_assign-partition-0"
CONFIG = """
[standalone]
auth = {{ token_secret_key_file = "{directory}/secret.key", super_users = ["admin"] }}
offload = {{ url = "file://{directory}/bucket", deletion_lag_s = 0 }}
"""


@contextmanager
def standalone(binary: str, directory: Path, config: str = "") -> Iterator[Server]:
    (directory / "geminga.toml").write_text(config)
    server = Server(binary, str(directory / "data"), str(directory / "geminga.toml"))
    try:
        yield server.start(TIMEOUT)
    finally:
        if server.process:
            server.kill()


@contextmanager
def two_brokers(binary: str, etcd: str, directory: Path, topics: list[str]) -> Iterator[Nodes]:
    """Runs a cluster with a spare bookie, and creates partitioned topics with deduplication and unlimited retention."""
    with Nodes(binary, directory, SMALL) as nodes:
        nodes.start_cluster(etcd, etcd_members=1, bookies=4, brokers=2)
        for policy, value in ("deduplication", True), ("retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}):
            nodes.rest("broker-0", "POST", f"/admin/v2/namespaces/{NAMESPACE}/{policy}", value)
        for topic in topics:
            nodes.rest("broker-0", "PUT", f"/admin/v2/persistent/{NAMESPACE}/{topic}/partitions", PARTITIONS)
        yield nodes


def service_url(nodes: Nodes) -> str:
    return "pulsar://" + ",".join(nodes.address(name, "pulsar") for name in nodes.names("broker"))


def coordinator_owner(nodes: Nodes) -> str:
    url = nodes.rest("broker-0", "GET", f"/lookup/v2/topic/{COORDINATOR}")["brokerUrl"]
    return next(name for name in nodes.names("broker") if url.endswith(f":{nodes.ports[name, 'pulsar']}"))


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


def cases(args: argparse.Namespace, directory: Path) -> None:
    (directory / "secret.key").write_bytes(SECRET)
    (directory / "bucket").mkdir()
    tokens = [token(role) for role in ("admin", "ann", "bob")]
    with (
        standalone(args.binary, directory, CONFIG.format(directory=directory)) as server,
        JavaProgram(args.java, "transactions.Semantics", server.url, server.http, args.only, *tokens) as program,
    ):
        line = program.read()
        while line.startswith(("restart", "abort")):
            if line == "restart":
                server.kill()
                server.start(TIMEOUT)
            else:
                abort_from_command_line(server, *line.split()[1:])
            line = program.ask("done")
        print(f"figure: transactions: {line}", flush=True)
        program.expect_success()


def guide(args: argparse.Namespace, directory: Path) -> None:
    with (
        standalone(args.binary, directory) as server,
        JavaProgram(args.java, str(GUIDES / "Pipeline.java"), server.url, server.http) as program,
    ):
        print(program.read(), flush=True)
        program.expect_success()


def restart_broker(nodes: Nodes, name: str) -> None:
    """Starts a broker and gives it half of the bundles, so that transactions span both brokers again."""
    (survivor,) = nodes.names("broker")
    nodes.start_broker(name)
    wait_for("both brokers", lambda: len(nodes.rest(survivor, "GET", "/admin/v2/brokers")) == 2)
    for bundle in nodes.owned_bundles(survivor)[::2]:
        nodes.move(bundle, survivor, name)


def transfers(args: argparse.Namespace, directory: Path) -> None:
    print(f"seed {args.seed}", flush=True)
    choices = random.Random(args.seed)
    with (
        two_brokers(args.binary, args.etcd, directory, ["transfers", "bookings"]) as nodes,
        JavaProgram(args.java, "transactions.Transfers", service_url(nodes)) as program,
    ):
        program.ask("progress")
        for number in range(args.kills):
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
        print(f"figure: transactions under {args.kills} kills: {program.ask('finish')}", flush=True)
        program.expect_success()
        stats = f"/admin/v2/persistent/{NAMESPACE}/transfers/partitioned-stats?getPreciseBacklog=true"
        wait_for("an empty backlog", lambda: nodes.rest("broker-0", "GET", stats)["subscriptions"]["bank"]["msgBacklog"] == 0)
        for name in nodes.running:
            nodes.assert_running(name)


PARTS = {"cases": cases, "guide": guide, "transfers": transfers}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath, help="the geminga binary")
    parser.add_argument("--java", required=True, metavar="CLASSPATH", help="the class path of tests/java")
    parser.add_argument("--etcd", help="the etcd binary, for the part transfers")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--only", default=".*", metavar="REGEX", help="run the cases whose whole name matches")
    parser.add_argument("--kills", type=int, default=2, help="kills during the transfers (default 2)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="selects the servers to kill")
    args = parser.parse_args()
    if "transfers" in args.parts and not args.etcd:
        parser.error("the part transfers needs --etcd")
    for part in args.parts:
        with scratch("geminga-transactions.") as directory:
            PARTS[part](args, directory)


if __name__ == "__main__":
    main()
