"""A build reads and extends the data of earlier releases, and reads all of it again after a restart."""

import contextlib
import itertools
import json
import tarfile

import pytest

from harness.rest import call, metric

from . import clock, deployment, etcd_dump, traffic
from .documents import assert_contains
from .releases import RELEASES
from .state import FEATURES

FIXTURES = [
    pytest.param(release, kind, id=f"{release}-{kind}", marks=[pytest.mark.full] if kind == "cluster" else [])
    for release in RELEASES
    for kind in release.fixtures
]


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
def test_fixture(binary, release, kind, tmp_path):
    with tarfile.open(release.directory / f"{kind}.tar.xz") as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(tmp_path)
    expected = json.loads((tmp_path / "expected.json").read_text())
    # The fixtures of 0.1 have no state that expires, and were written with the real clock.
    states = expected.get("states", [])
    bucket = tmp_path / "bucket" if expected["offloaded"] else None
    with deployment.prepare(binary, tmp_path, kind, release.ports, bucket) as nodes:
        if kind == "cluster":
            etcd_dump.restore(nodes.etcd_url, json.loads((tmp_path / "etcd.json").read_text()))

        server = deployment.start(nodes, clock.environment(tmp_path, clock.UPGRADE) if states else {})
        check(server, expected, "after the upgrade")
        for feature, name, saved in states:
            FEATURES[feature].after_upgrade(server, name, saved)
        deployment.stop(nodes)

        server = deployment.start(nodes, clock.environment(tmp_path, clock.RESTART) if states else {})
        check(server, expected, "after the restart")
        for feature, name, saved in states:
            FEATURES[feature].after_restart(server, name, saved)
