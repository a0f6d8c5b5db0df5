"""The command line on compacted topics, tombstones, batches and filters."""

import json
import subprocess

import pytest

from e2e.topics.context import Record
from e2e.topics.test_compaction import compact
from harness.waiting import TIMEOUT_S, wait_until

from .test_operator_tools import get


@pytest.fixture
def geminga(binary, context):
    def run(*arguments, stdin="", status=0):
        command = [binary, *arguments, "--http", context.http]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    return run


def test_a_trimmed_compacted_topic_has_messages(context, geminga):
    topic = context.topic(keep=False)
    context.publish(topic, [Record("a", b"a1"), Record("b", b"b1"), Record("c", b"c1")], batching=True)
    context.publish(topic, [Record("a", b"a2")])
    context.publish(topic, [Record("large", b"x" * 400_000)], chunking_enabled=True)
    compact(context, topic)
    context.unload(topic)
    wait_until(lambda: context.call("GET", f"{topic}/internalStats")["numberOfEntries"] == 0, "the log is trimmed")
    view = ["b1", "c1", "a2", "x" * 400_000]
    for start in ("earliest", "1h"):
        assert geminga("consume", topic, "--no-follow", "--from", start).split() == view
    assert "at least" in geminga("admin", "topics", "delete", topic, "--dry-run")
    assert geminga("consume", topic, "-s", "new", "-n", "1").split() == view[:1]
    context.unload(topic)
    assert geminga("consume", topic, "-s", "new", "-n", "3").split() == view[1:]
    context.publish(topic, [Record("d", b"d1")])
    for start in ("earliest", "latest"):
        assert [it["value"] for it in get(context, f"{topic}/messages", **{"from": start})["messages"]] == [*view, "d1"]


@pytest.mark.parametrize("mode", ["single", "batch", "schema"])
def test_a_tombstone_stays_null(context, geminga, mode):
    topic, values = context.topic(), ["1", None] if mode == "schema" else ["1", None, ""]
    if mode == "schema":
        geminga("admin", "schemas", "upload", topic, "--type", "int64")
    lines = "".join(json.dumps({"key": "k", "value": value}) + "\n" for value in values)
    geminga("produce", topic, "-f", "json", *["--batch"] * (mode == "batch"), stdin=lines)
    for source in ([], ["-s", "keep"]):
        output = geminga("consume", topic, "-f", "json", "-n", str(len(values)), *source)
        assert [json.loads(line)["value"] for line in output.splitlines()][1:] == values[1:]


def test_counts_follow_filters_and_batch_indexes(context, geminga):
    topic = context.topic()
    geminga("admin", "subscriptions", "create", topic, "some", "--filter", "__key__ = 'a'")
    (first, *_) = context.publish(topic, [Record(key, b"m") for key in "abab"], batching=True)
    context.publish(topic, [Record(key, b"m") for key in "ab"])
    assert "drop 3 messages" in geminga("admin", "subscriptions", "skip", topic, "some", "--all", "--dry-run")
    report = context.call("POST", f"{topic}/subscription/some/analyzeBacklog")
    counts = [report[f"filter{verdict}{unit}"] for verdict in ("Accepted", "Rejected") for unit in ("Entries", "Messages")]
    assert counts == [2, 3, 1, 3]
    seek = ["admin", "subscriptions", "seek", topic, "keep", "--dry-run", "--to"]
    entry = f"{first.ledger_id()}:{first.entry_id()}:-1"
    assert "drop 3 messages" in geminga(*seek, f"{entry}:3")
    assert "has no message" in geminga(*seek, f"{entry}:99", status=1)
