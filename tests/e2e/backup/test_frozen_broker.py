"""A backup continues when a broker freezes."""

import subprocess
from contextlib import ExitStack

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


@pytest.mark.parametrize("owner_is_asked", [False, True], ids=["another_broker_is_asked", "the_owner_is_asked"])
def test_a_backup_follows_a_topic_whose_owner_is_frozen(binary, cluster, tmp_path, owner_is_asked):
    wait_until(lambda: all(len(cluster.rest(name, "GET", "/admin/v2/brokers")) == 2 for name in BROKERS), "both brokers serve")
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
