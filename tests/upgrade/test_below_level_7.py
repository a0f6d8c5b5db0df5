"""The ways to this build from below cluster level 7."""

import pulsar
import pytest

from e2e.tiering.history import History, stored
from harness import footprint
from harness.rest import get_text
from harness.waiting import TIMEOUT_S, wait_until

from . import clock, etcd_dump, level_6
from .deployment import BOOKIES, Deployment
from .releases import RELEASES
from .test_data import check

# The last release that runs below level 7.
PREVIOUS = RELEASES[2]


@pytest.fixture
def saved(tmp_path):
    return PREVIOUS.unpack("level-6", tmp_path)


@pytest.fixture
def stopped(binary, etcd, saved, tmp_path):
    with level_6.deployment(binary, tmp_path) as server:
        etcd_dump.restore(server.nodes.etcd_url, saved["etcd"])
        yield server


def assert_converted(server, saved):
    get_text(f"{server.http}/metrics")
    wait_until(lambda: len(stored(server.nodes, "ts")) == 2, "the unloaded topic has pages")
    wait_until(lambda: not any("/public/deleted" in key for key in footprint.keys(server.nodes)), "the namespace is swept")
    assert "orders" in [it["name"] for it in server.rest("GET", "namespaces/public/kept/amqpExchanges")]
    topic = History(server.url, server.http)
    expected = list(range(level_6.LEDGERS))
    assert topic.read() == expected

    def is_view_rewritten():
        stats = topic.rest("GET", "/internalStats")
        return stats["compactedLedger"]["ledgerId"] != saved["view"]

    wait_until(is_view_rewritten, "the view is written again")
    with topic.client() as client:
        reader = client.create_reader(topic.name, pulsar.MessageId.earliest, is_read_compacted=True)
        assert [int(reader.read_next(TIMEOUT_S * 1000).data()) for _ in expected] == expected


@pytest.mark.full
def test_new_nodes_change_nothing_until_the_stopped_cluster_is_raised(stopped, saved):
    nodes = stopped.nodes

    def state():
        return etcd_dump.dump(nodes.etcd_url), {it: it.read_bytes() for it in nodes.data("bookie-0").rglob("*") if it.is_file()}

    before = state()
    for start, name in ((nodes.start_bookie, "bookie-0"), (nodes.start_bookie, "bookie-9"), (nodes.start_broker, "broker")):
        with pytest.raises(RuntimeError, match=r"GM-6018.*release 0\.3.*stop all nodes"):
            start(name)
    assert state() == before
    assert "Raised the cluster level to 7." in stopped.cluster_level("--raise")
    stopped.start(None)
    assert_converted(stopped, saved)


@pytest.mark.long
def test_the_level_is_raised_under_the_previous_release(stopped, saved, binary):
    nodes = stopped.nodes
    stopped.binary = nodes.binary = PREVIOUS.binary()
    stopped.start(None)
    assert "Raised the cluster level to 7." in stopped.cluster_level("--raise")
    for later in (*(release.binary() for release in RELEASES[3:]), binary):
        nodes.binary = later
        for name in BOOKIES:
            nodes.terminate(name)
            nodes.start_bookie(name)
        stopped.stop_broker()
        stopped.start_broker()
    assert_converted(stopped, saved)


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[:2], ids=str)
def test_the_previous_release_opens_a_standalone_server_that_has_risen(binary, release, tmp_path):
    expected = release.unpack("standalone", tmp_path)
    for program, now in ((binary, clock.UPGRADE), (PREVIOUS.binary(), clock.RESTART)):
        with Deployment(program, tmp_path, "standalone", release, tmp_path if expected["offloaded"] else None) as server:
            server.start(now if "states" in expected else None)
            check(server, expected, f"at {now}")
            server.stop()
            assert "is at level 7." in server.cluster_level()
