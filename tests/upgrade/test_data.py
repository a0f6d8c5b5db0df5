"""A build reads and extends the data of earlier releases, and reads all of it again after a restart."""

import contextlib
import itertools
import json
import re
import shutil
from pathlib import Path

import pytest

from e2e.tables.table import Table
from harness.cluster import Cluster
from harness.rest import call, metric

from . import clock, contents, etcd_dump, table, traffic
from .deployment import FREQUENT_SWEEPS, Deployment
from .documents import assert_contains
from .releases import RELEASES, Release
from .state import RESTORED, call_each, having

pytestmark = pytest.mark.slow(6)


def marks(release: Release, kind: str) -> list[pytest.MarkDecorator]:
    """Since 0.3, a fixture has nearly all state of the next release's, so the default tier opens only the newest."""
    return [pytest.mark.full] if kind == "cluster" or release in RELEASES[2:-1] else []


FIXTURES = [
    pytest.param(release, kind, id=f"{release}-{kind}", marks=marks(release, kind))
    for release in RELEASES
    for kind in release.fixtures
]
since_0_3 = pytest.mark.parametrize("release", RELEASES[2:], ids=str)


def check_messages(client, topic, state, new):
    """Publishes `new` and reads the whole topic. Adds the new messages to `state`."""
    traffic.publish(client, topic, new, state["schema"])
    messages, old = traffic.read(client, topic, new[-1]), state["messages"]
    for index, (actual, expected) in enumerate(itertools.zip_longest(messages[: -len(new)], old)):
        assert actual == expected, f"{topic}, message {index}: expected {expected}, got {actual}"
    assert [message["payload"] for message in messages[len(old) :]] == new, f"{topic}: wrong new messages"
    assert messages[len(old)]["id"] > old[-1]["id"], f"{topic}: message ids went backwards"
    assert messages[-1]["schema_version"] == old[-1]["schema_version"], f"{topic}: a known schema got another version"
    state["messages"] = messages


def check_subscriptions(client, topic, state, new):
    """Each subscription must deliver exactly its pending messages and `new`. Acknowledges every second one."""
    for name, pending in state["pending"].items():
        with contextlib.closing(client.subscribe(f"persistent://{topic}", name, batch_index_ack_enabled=True)) as consumer:
            messages = traffic.receive_through(consumer.receive, new[-1])
            received = [message.data().decode() for message in messages]
            assert received == pending + new, f"{topic}, subscription {name}: expected {pending + new}, got {received}"
            for message in messages[::2]:
                consumer.acknowledge(message)
        state["pending"][name] = received[1::2]


def check(server, expected, run):
    """Checks the data of `contents.py`, and updates `expected` with what this run publishes and acknowledges."""
    for path, answer in expected["rest"].items():
        assert_contains(call(server.http, "GET", path), answer, path)
    new = [json.dumps({"text": f"{run} {number}"}) for number in range(3)]
    with traffic.connect(server.url) as client:
        for topic, state in expected["topics"].items():
            names = call(server.http, "GET", f"{traffic.rest_path(topic)}/subscriptions")
            assert sorted(names) == sorted(state["pending"]), f"{topic} has the subscriptions {names}"
            check_messages(client, topic, state, new)
            check_subscriptions(client, topic, state, new)
    if expected["offloaded"]:
        assert any(metric(server.http, "brk_ledgeroffloader_read_bytes_total")), "nothing was read from the bucket"
    for topic in expected["offloaded"]:
        traffic.offload(server.http, topic)


@pytest.mark.parametrize(("release", "kind"), FIXTURES)
def test_fixture(binary: str, release: Release, kind: str, tmp_path: Path) -> None:
    expected = release.unpack(kind, tmp_path)
    # The fixtures of 0.1 have no state that expires, and were written with the real clock.
    states = expected.get("states", [])
    # A queue lock ends a minute after the start, so its check comes first.
    states.sort(key=lambda state: state[0] != "remoting")
    with Deployment(binary, tmp_path, kind, release, tmp_path if expected["offloaded"] else None) as server:
        if isinstance(server.nodes, Cluster):
            etcd_dump.restore(server.nodes.etcd_url, json.loads((tmp_path / "etcd.json").read_text()))
            if release.level < 7:
                server.cluster_level("--raise")
        if (tmp_path / "peer").exists():
            server.add_peer()

        server.start(clock.UPGRADE if states else None)
        check(server, expected, "after the upgrade")
        call_each("after_upgrade", server, states)
        server.stop()
        assert f"is at level {max(release.level, 7)}." in server.cluster_level()

        server.settings |= FREQUENT_SWEEPS if release.level >= 7 else {}
        server.start(clock.RESTART if states else None)
        check(server, expected, "after the restart")
        call_each("after_restart", server, states)

        if secured := having("with_authentication", states):
            server.require_authentication()
            call_each("with_authentication", server, secured)


@since_0_3
@pytest.mark.full
def test_backup(binary: str, release: Release, tmp_path: Path) -> None:
    """Restores the increment into an empty server, and one namespace of the full backup after that."""
    expected = release.unpack("backup", tmp_path) | {"offloaded": []}
    backups = expected["backups"]
    states = [state for state in expected["states"] if state[0] in RESTORED and state[1].endswith("-killed")]
    with Deployment(binary, tmp_path, "standalone", release, tmp_path) as server:
        server.start(clock.UPGRADE)
        assert [backup["id"] for backup in server.geminga("backup", "list", "backup")] == [backups["full"], backups["increment"]]
        server.geminga("backup", "verify", "backup")
        server.geminga("restore", "backup")
        check(server, expected, "after the restore")
        for state in states:
            call_each("after_restore" if having("after_restore", [state]) else "after_upgrade", server, [state])

        server.geminga("restore", "backup", f"--backup={backups['full']}", f"--namespace={contents.NAMESPACE}", "--overwrite")
        check(server, backups["in_full"] | {"offloaded": []}, "after the restore of the full backup")

        server.require_authentication()
        call_each("with_authentication", server, having("with_authentication", states))


@since_0_3
def test_rebuild_from_the_buckets(binary: str, release: Release, tmp_path: Path) -> None:
    """Only a rebuild reads the copies of schemas, compacted views and log starts."""
    expected = release.unpack("standalone", tmp_path)
    shutil.rmtree(tmp_path / "data")
    with Deployment(binary, tmp_path, "standalone", release, tmp_path) as server:
        with pytest.raises(RuntimeError, match="GM-6010"):
            server.start(clock.UPGRADE)
        rebuild = ["admin", "storage", "rebuild", "--role=standalone", f"--config={server.config}", "--data-dir=data"]
        identities = re.findall(r"--adopt (\w+)", server.attempt(*rebuild, "--dry-run").stdout)
        done = server.attempt(*rebuild, "--verify", *(f"--adopt={identity}" for identity in identities))
        # The only finding is that the write-ahead logs are not restored.
        assert re.findall(r"^! (GM-\d+)", done.stdout, re.MULTILINE) == ["GM-4017"], done.stdout + done.stderr
        server.start(clock.UPGRADE)
        call_each("after_rebuild", server, having("after_rebuild", expected["states"]))


@pytest.mark.parametrize("release", RELEASES[3:], ids=str)
@pytest.mark.full
@pytest.mark.usefixtures("tables_program")
def test_table(binary: str, release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The table keeps its rows, and gets each later message once."""
    texts = [*release.unpack("table", tmp_path)["texts"], "new"]
    monkeypatch.chdir(tmp_path)
    with table.deployment(binary, tmp_path, release) as server:
        server.start(clock.UPGRADE)
        table.publish(server, texts[-1:], 1)
        assert [row["text"] for row in Table.of(server, table.TOPIC).copied(len(texts))] == texts
