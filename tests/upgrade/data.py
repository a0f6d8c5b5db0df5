"""Checks that a binary reads and extends the data of earlier releases: data.py BINARY ETCD"""

import contextlib
import itertools
import json
import sys
import tarfile
import time

import etcd_dump
import traffic
from processes import Processes
from support import call, releases, scratch


def assert_contains(actual, expected, where):
    """Compares JSON values. Objects may have gained fields."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key, value in expected.items():
            assert key in actual, f"{where}: {key} is missing"
            assert_contains(actual[key], value, f"{where}.{key}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(actual) == len(expected):
        for index, value in enumerate(expected):
            assert_contains(actual[index], value, f"{where}[{index}]")
    else:
        assert actual == expected, f"{where}: expected {expected!r}, got {actual!r}"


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
    """Checks everything in `expected`, and updates it with what this run publishes and acknowledges."""
    for path, answer in expected["rest"].items():
        assert_contains(call(server.http, "GET", path), answer, path)
    new = [json.dumps({"text": f"{run} {number}"}) for number in range(3)]
    with traffic.connect(server.pulsar) as client:
        for topic, state in expected["topics"].items():
            names = call(server.http, "GET", f"{traffic.rest_path(topic)}/subscriptions")
            assert sorted(names) == sorted(state["pending"]), f"{topic} has the subscriptions {names}"
            check_messages(client, topic, state, new)
            check_subscriptions(client, topic, state, new)
    if expected["offloaded"]:
        assert traffic.metric(server.http, "brk_ledgeroffloader_read_bytes_total") > 0, "nothing was read from the bucket"
    for topic in expected["offloaded"]:
        traffic.offload(server.http, topic)


def check_fixture(binary, etcd, archive, kind):
    with scratch() as directory, Processes(binary, directory) as processes:
        with tarfile.open(archive) as tar:
            tar.extraction_filter = getattr(tarfile, "data_filter", None)
            tar.extractall(directory)
        expected = json.loads((directory / "expected.json").read_text())
        if kind == "cluster":
            processes.start_etcd(etcd)
            etcd_dump.restore(processes.etcd, json.loads((directory / "etcd.json").read_text()))
        processes.start(kind)
        check(processes, expected, "after the upgrade")
        processes.stop()
        processes.start(kind)
        check(processes, expected, "after the restart")


def main(binary, etcd):
    for release, kind in itertools.product(releases(), ["standalone", "offload", "cluster"]):
        begun = time.monotonic()
        check_fixture(binary, etcd, release / f"{kind}.tar.xz", kind)
        print(f"ok {release.name} {kind} ({time.monotonic() - begun:.1f} s)", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 3 else sys.exit(__doc__)
