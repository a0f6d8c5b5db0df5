"""A backup or restore continues when a broker freezes."""

import subprocess
from contextlib import ExitStack
from urllib.request import urlopen

import pytest

from e2e.kafka.clients import pulsar_client
from harness.cluster import BROKERS
from harness.presets import two_brokers
from harness.waiting import TIMEOUT_S, wait_until

from .commands import Backups

MESSAGES = 30  # More than a broker's cache holds.


@pytest.fixture(scope="module")
def cluster(binary, etcd, tmp_path_factory):
    with two_brokers(binary, tmp_path_factory.mktemp("cluster"), "") as started:
        with pulsar_client(started.service_url(BROKERS[0])) as client:
            client.subscribe("bulk", "s").close()
            producer = client.create_producer("bulk")
            for _ in range(MESSAGES):
                producer.send(bytes(100_000))
        yield started


def await_both(cluster):
    wait_until(lambda: all(len(cluster.rest(name, "GET", "/admin/v2/brokers")) == 2 for name in BROKERS), "both brokers serve")


@pytest.mark.parametrize("owner_is_asked", [False, True], ids=["another_broker_is_asked", "the_owner_is_asked"])
def test_a_backup_follows_a_topic_whose_owner_is_frozen(binary, cluster, tmp_path, owner_is_asked):
    await_both(cluster)
    owner = cluster.owner("bulk", BROKERS[0])
    (asked,) = [name for name in BROKERS if (name == owner) == owner_is_asked]
    backups = Backups(binary, tmp_path / "backups", cluster.http_url(asked))
    with ExitStack() as stack:
        # The backup cannot end while the bookies are suspended.
        with cluster.suspended(*cluster.names("bookie")):
            command = stack.enter_context(subprocess.Popen(backups.command("create"), stdout=subprocess.DEVNULL))
            stack.callback(command.kill)
            wait_until((tmp_path / "backups/repository").exists, "the backup has begun")
            stack.enter_context(cluster.suspended(owner))
        assert command.wait(TIMEOUT_S) == 0
    assert f"{MESSAGES} entries" in backups.run("verify")["result"]


def test_a_restore_continues_when_its_broker_freezes(binary, cluster, tmp_path):
    await_both(cluster)
    asked, other = (cluster.http_url(name) for name in BROKERS)
    backups = Backups(binary, tmp_path / "backups", asked)
    backups.run("create", "--namespace=public/default")
    with ExitStack() as stack:
        with cluster.suspended(*cluster.names("bookie")):
            command = stack.enter_context(
                subprocess.Popen(backups.command("restore", "--as=public/copy"), stdout=subprocess.DEVNULL)
            )
            stack.callback(command.kill)
            wait_until(lambda: b"public/copy" in urlopen(f"{other}/admin/v2/restore/namespaces").read(), "the restore has begun")
            stack.enter_context(cluster.suspended(BROKERS[0]))
        assert command.wait(TIMEOUT_S) == 0
    await_both(cluster)
    assert cluster.rest(BROKERS[1], "GET", "/admin/v2/persistent/public/copy/bulk/internalStats")["numberOfEntries"] == MESSAGES
