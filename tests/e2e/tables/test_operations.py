"""What operators do with tables, and what they see when a table is behind."""

import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest

from e2e.kafka.clients import NOW_MS, Kafka, Record, numbered
from harness import tools
from harness.names import NAMESPACE
from harness.presets import standalone, variables
from harness.processes import capture, run
from harness.rest import get_text, metric, refusing_proxy, request
from harness.server import Server
from harness.waiting import wait_until

from . import faulty_worker
from .table import Table

pytestmark = pytest.mark.slow(1.5)


@pytest.fixture(scope="module")
def server(binary: str, tables_program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    started = standalone(binary, tmp_path_factory.mktemp("standalone"), "kafka")
    started.environment |= variables("standalone_offload", removal_grace_s="0", settle_s="1", sweep_interval_s="1")
    # A tenant has one slot.
    started.environment |= variables("standalone_broker_tables", jobs_max="2")
    started.environment |= variables("standalone_broker_tables", program=str(faulty_worker.install(started.root, tables_program)))
    with started:
        yield started


@pytest.fixture
def broken(server: Server) -> Iterator[Path]:
    """All workers fail while this file exists."""
    yield (flag := server.root / "broken")
    flag.unlink(missing_ok=True)


def admin(server: Server, *arguments: str, status: int = 0) -> str:
    found, output = capture(server.binary, "admin", *arguments, f"--http={server.http}")
    assert found == status, output
    return output


def causes(table: Table) -> dict[str, str]:
    return {finding["cause"]: finding["text"] for finding in table.call("GET", "explain")["findings"]}


def deletion_prompts(server: Server, namespace: str, table: Table, status: int) -> list[str]:
    """The dry runs for a topic and its namespace, through a proxy that answers `status` for the state of a table."""
    commands = [["topics", "delete", table.name], ["namespaces", "delete", namespace, "--recursive"]]
    with refusing_proxy(server.http, "/icebergTable", status) as url:
        return [tools.output(server.binary, "admin", *command, "--dry-run", f"--http={url}") for command in commands]


def test_enable_disable_and_drop(server: Server, kafka: Kafka, table: Table) -> None:
    def command(verb: str, *flags: str, status: int = 0) -> str:
        return admin(server, "topics", "table", verb, table.name, *flags, status=status)

    assert "has no table" in command("disable", status=1)
    assert "GM-" in command("enable", "--commit-interval=1s", status=1)
    kafka.write(table.topic, numbered(3))
    assert f"{server.http}/iceberg" in command("enable", "--commit-interval=5s", "--retention=30d")
    table.copied(3)
    with pytest.raises(HTTPError, match="409"):
        table.call("DELETE", "icebergTable")
    command("disable")
    kafka.write(table.topic, numbered(2, 3))
    assert "table_disabled" in causes(table) and len(table.rows()) == 3
    command("enable")
    assert [row["_offset"] for row in table.copied(5)] == list(range(5))
    status = json.loads(command("status", "--output=json"))
    assert status["policy"] == {"enabled": True, "commitIntervalSeconds": 5, "retentionSeconds": 30 * 86400}

    files = table.files()
    assert "with its 5 rows. Dropped no messages" in command("drop", "--yes")
    assert table.status()["location"] is None
    wait_until(lambda: not any(file.exists() for file in files), "the files are deleted")
    command("enable")
    assert len(table.copied(5)) == 5 and table.status()["location"] != status["location"]


def test_a_table_goes_with_its_topic(server: Server, kafka: Kafka, table: Table) -> None:
    kafka.write(table.topic, numbered(3))
    table.enable()
    table.copied(3)
    files = table.files()
    assert "with 1 table of 3 rows" in admin(server, "topics", "delete", table.name, status=1)
    assert "and 1 table of 3 rows" in admin(server, "tenants", "delete", table.address.warehouse, "--recursive", status=1)
    admin(server, "topics", "delete", table.name, "--force", "--yes")
    wait_until(lambda: not any(file.exists() for file in files), "the files are deleted")
    kafka.write(kafka.topic(name=table.topic), numbered(1, 7))
    assert table.status()["location"] is None
    table.enable()
    assert table.values(1) == [{"value": numbered(1, 7)[0].value}]


def test_a_deletion_says_when_it_cannot_count_the_tables(server: Server, namespace: str, table: Table) -> None:
    for prompt in deletion_prompts(server, namespace, table, 500):
        assert "an unknown number of tables" in prompt


def test_a_deletion_names_no_tables_on_a_release_without_them(server: Server, namespace: str, table: Table) -> None:
    for prompt in deletion_prompts(server, namespace, table, 404):
        assert "table" not in prompt


def test_a_table_that_is_dropped_while_it_waits_for_a_slot_stays_dropped(server: Server, kafka: Kafka, namespace: str) -> None:
    running, dropped, last = tables = [Table.of(server, f"{namespace}/{kafka.topic()}") for _ in range(3)]
    for table in tables:
        kafka.write(table.topic, numbered(1))
    with faulty_worker.conversions_held(server.root) as waiting:
        running.enable()
        wait_until(waiting.exists, "a conversion has the tenant's slot")
        # The conversion of an empty table asks for a slot at once.
        dropped.enable()
        dropped.wait_for(lambda status: status["lagMessages"] == 1, "the message waits")
        assert "with its 0 rows" in admin(server, "topics", "table", "drop", dropped.name, "--yes")
        last.enable()
    # Jobs get the slot in the order in which they asked.
    last.copied(1)
    assert dropped.status()["location"] is None


def test_a_failing_worker_only_grows_the_backlog(server: Server, kafka: Kafka, table: Table, broken: Path) -> None:
    table.enable()
    broken.touch()
    kafka.write(table.topic, numbered(30), batch_num_messages=1)
    status = table.wait_for(lambda status: status.get("error") and status["lagSeconds"], "the failure shows")
    assert "this worker is broken" in status["error"] and (status["lagMessages"], status["rows"]) == (30, 0)
    assert "this worker is broken" in causes(table)["table_failing"]
    assert table.call("GET", "partitioned-stats?extended=true")["table"]["lagMessages"] == 30
    assert 30 in metric(server.http, "geminga_table_lag_messages") and 1 in metric(server.http, "geminga_table_copy_failing")
    assert "this worker is broken" in get_text(f"{server.http}/console/topic?topic={table.name}")
    server.restart()
    broken.unlink()
    # No client loads the topic.
    wait_until(lambda: 30 in metric(server.http, "geminga_table_rows"), "the table catches up")
    table.wait_for(lambda status: not status["lagMessages"] and "error" not in status, "the failure is cleared")
    assert "table_current" in causes(table)


def test_a_failing_commit_does_not_fill_the_store(server: Server, kafka: Kafka, table: Table) -> None:
    table.enable()
    (flag := server.root / "no-commits").touch()
    try:
        kafka.write(table.topic, numbered(3))
        wait_until(lambda: len(table.files("metadata/*.avro")) >= 6, "three commits have failed")
    finally:
        flag.unlink()
    table.copied(3)
    assert len(table.files("data/*")) == table.status()["files"]


def test_messages_that_are_removed_first_are_counted(server: Server, kafka: Kafka, table: Table, broken: Path) -> None:
    kafka.write(table.topic, numbered(2))
    table.enable()
    table.copied(2)
    broken.touch()
    kafka.write(table.topic, numbered(25, 2), batch_num_messages=1)
    table.call("DELETE", "truncate")
    kafka.write(table.topic, numbered(1, 27))
    broken.unlink()
    assert [row["_offset"] for row in table.copied(3)] == [0, 1, 27]
    assert table.status()["missedMessages"] == 25 and "25 messages" in causes(table)["table_missed_messages"]
    assert 25 in metric(server.http, "geminga_table_missed_messages_total")
    wait_until(lambda: "GM-4032" in server.log.read_text(), "the log has a warning")


def test_lost_entries_are_counted(binary: str, tables_program: str, tmp_path: Path, seed: int) -> None:
    server = standalone(binary, tmp_path, "kafka")
    server.environment |= variables("standalone_bookie", flush_ms="100")
    values = [random.Random(seed + number).randbytes(100_000) for number in range(6)]
    segments = Path(server.data_dir) / "bookie/segments"
    with server:
        with Kafka(server.address) as kafka:
            table = Table.of(server, f"{NAMESPACE}/{kafka.topic(retention_ms=-1)}")
            kafka.write(table.topic, [Record(None, value) for value in values], batch_num_messages=1)
        wait_until(lambda: any(values[-1] in file.read_bytes() for file in segments.iterdir()), "the entries are flushed")
        server.stop()
        for file in segments.iterdir():
            file.write_bytes(file.read_bytes().replace(values[1], values[1][::-1]).replace(values[3], values[3][::-1]))
        run(binary, "admin", "accept-loss", f"--config={server.config}", f"--data-dir={server.data_dir}", "--yes")
        server.start()
        table.enable()
        assert [row["_offset"] for row in table.copied(4)] == [0, 2, 4, 5]
        assert table.status()["missedMessages"] == 2


@pytest.mark.parametrize("policy", ["messageTTL?messageTTL=30", "backlogQuota"])
def test_messages_are_copied_before_a_policy_removes_them(kafka: Kafka, table: Table, policy: str) -> None:
    table.call("POST", policy, {"limitSize": 100_000, "policy": "consumer_backlog_eviction"})
    record = Record(None, bytes(60_000 if policy == "backlogQuota" else 1), (), NOW_MS)
    kafka.write(table.topic, [record])
    table.enable(commitIntervalSeconds=86400)
    table.copied(1)
    kafka.write(table.topic, [record])
    table.copied(2)


def test_nothing_else_moves_the_subscription_or_renumbers_the_schemas(server: Server, kafka: Kafka, table: Table) -> None:
    kafka.write(table.topic, numbered(1))
    table.enable()
    table.copied(1)
    subscription = f"/admin/v2/persistent/{table.name}-partition-0/subscription/__geminga-table"
    for action in ("skip_all", "skip/1", "expireMessages/0", "resetcursor/0"):
        status, text = request(server.http, "POST", f"{subscription}/{action}")
        assert status == 412 and "disable the table" in text, (action, text)
    status, text = request(server.http, "DELETE", f"/admin/v2/schemas/{table.name}/schema?force=true")
    assert status == 409 and "without force" in text


def test_a_table_counts_against_the_quota(server: Server, kafka: Kafka, table: Table, seed: int) -> None:
    tenant = f"tenants/{table.address.warehouse}"

    def usage() -> Any:
        return server.rest("GET", f"{tenant}/usage")["storageSize"]

    server.rest("POST", f"{tenant}/quota", {"maxStorageBytes": 700_000})
    kafka.write(table.topic, [Record(None, random.Random(seed).randbytes(500_000), (), NOW_MS)])
    table.enable()
    table.copied(1)
    wait_until(lambda: usage() > 1_000_000, "the table counts")
    wait_until(lambda: "storage_quota" in " ".join(causes(table)), "the quota is reached")
    admin(server, "topics", "table", "drop", table.name, "--yes")
    wait_until(lambda: usage() < 600_000, "the table no longer counts")


def test_rows_expire(server: Server, kafka: Kafka, table: Table) -> None:
    kafka.write(table.topic, numbered(3))
    table.enable()
    table.copied(3)
    enable = ["topics", "table", "enable", table.name, "--retention=1s"]
    wait_until(lambda: "up to 3 rows" in admin(server, *enable, "--dry-run"), "the rows are a second old")
    for command in (enable, ["topics", "policies", "set", table.name, "table", "retention=1s"]):
        assert "up to 3 rows" in admin(server, *command, status=1)
    assert len(table.rows()) == 3
    admin(server, *enable, "--yes")
    table.wait_for(lambda status: status["rows"] == 0, "the rows have expired")
    table.enable()
    kafka.write(table.topic, numbered(1, 3))
    assert [row["_offset"] for row in table.copied(1)] == [3]


@pytest.mark.parametrize("missing", ["program", "store"])
def test_enabling_says_what_is_missing(binary: str, tables_program: str, tmp_path: Path, missing: str) -> None:
    server = standalone(binary, tmp_path) if missing == "program" else Server(binary, tmp_path / "data")
    server.environment |= {"PATH": ""} if missing == "program" else {}
    with server:
        admin(server, "topics", "create", "orders")
        advice = "cargo install --locked --path broker/tables" if missing == "program" else "offload.url"
        assert advice in admin(server, "topics", "table", "enable", "orders", status=1)
        assert advice in admin(server, "namespaces", "table", "enable", "public/default", status=1)
        assert Table.of(server, "public/default/orders").status()["policy"] is None
        assert request(server.http, "GET", "/iceberg/v1/public/namespaces/default/tables/orders")[0] == 404
