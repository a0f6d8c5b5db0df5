"""A cluster runs on after a snapshot of etcd, which is then restored."""

import pytest
from confluent_kafka import TopicPartition

from e2e.kafka.clients import commit, numbered
from harness.waiting import wait_until

from .case import Case
from .deployments import BROKER, ClusterDeployment

# So long that they occur in a file only as a payload.
FIRST = 7_000_000


@pytest.fixture(scope="module")
def bookkeeper(binary, etcd, tmp_path_factory):
    with ClusterDeployment(binary, tmp_path_factory.mktemp("bookkeeper")) as cluster:
        yield cluster


@pytest.fixture
def case(bookkeeper, tmp_path):
    with Case(bookkeeper, tmp_path / "backups") as created:
        yield created


@pytest.mark.parametrize("count", [25, 705], ids=["in_the_record", "in_pages"])
def test_ledgers_that_were_offloaded_since_are_attached(case, count):
    case.keep_messages()
    case.publish(range(count))
    snapshot = case.server.snapshot()
    case.publish(range(count, count + 20))
    case.offload()
    case.server.settle()
    output = case.server.roll_back(snapshot)
    case.publish([FIRST])
    assert case.numbers(case.name) == [*range(count + 5), FIRST], "the open ledger of the snapshot is whole"
    assert f"{case.name}/t: attached {count // 10 + 1} offloaded ledgers" in output

    case.server.terminate(BROKER)
    status, output = case.server.admin("accept-metadata", "--yes")
    assert status == 0 and "attached" not in output and "removed" not in output, output
    case.server.start_broker(BROKER)
    assert case.numbers(case.name) == [*range(count + 5), FIRST]


def test_ledgers_that_left_their_write_ahead_log_are_attached(binary, etcd, tmp_path):
    with ClusterDeployment(binary, tmp_path, bookies=0) as cluster, Case(cluster, tmp_path / "backups") as case:

        def is_in_a_log():
            return any(b"%d" % FIRST in path.read_bytes() for path in cluster.bucket.glob("*/wal/*/*/*"))

        case.keep_messages()
        case.publish(range(FIRST, FIRST + 25))
        snapshot = cluster.snapshot()
        case.publish(range(FIRST + 25, FIRST + 151))
        case.offload()
        cluster.settle()
        cluster.restart()
        wait_until(lambda: not is_in_a_log(), "the log is collected", ignoring=(FileNotFoundError,))
        cluster.roll_back(snapshot)
        case.publish([1])
        assert case.numbers(case.name) == [*range(FIRST, FIRST + 30), 1]


def test_a_cursor_log_with_two_fragments_continues_in_its_successor(case):
    cluster = case.server
    case.client.subscribe(f"{case.name}/t", "s").close()
    case.publish(range(8))
    case.acknowledge(1)
    cluster.kill("bookie-2")
    wait_until(lambda: not cluster.rest("GET", "bookies/status")[2]["running"], "the bookie is down")
    case.acknowledge(1)
    snapshot = cluster.snapshot()
    cluster.start_bookie("bookie-2")
    cluster.restart()
    case.acknowledge(3)
    cluster.settle()
    output = cluster.roll_back(snapshot)
    assert case.backlog() == [5, 6, 7]
    assert "continued 1 cursor logs" in output


def test_deleted_ledgers_and_a_replaced_view_hold_nobody_up(case):
    case.client.subscribe(f"{case.name}/t", "s").close()
    case.client.subscribe(f"{case.name}/consumed", "s").close()
    case.publish(range(25))
    case.publish(range(25), topic="consumed")
    case.compact()
    snapshot = case.server.snapshot()
    case.publish(range(25, 42))
    case.compact()
    case.acknowledge(42)
    case.acknowledge(22, "consumed")
    for topic in ("t", "consumed"):
        wait_until(lambda topic=topic: len(case.ledgers(topic=topic)) == 1, f"{topic} is trimmed")
    case.server.settle()
    output = case.server.roll_back(snapshot)
    case.publish([100])
    assert case.numbers(case.name, is_read_compacted=True) == [39, 40, 41, 100]
    assert case.backlog() == [100]
    assert case.backlog("consumed") == [22, 23, 24]
    assert "/t: attached a later compacted view" in output and "/consumed: removed 2 ledgers" in output


def test_a_group_skips_no_new_record(case):
    kafka = case.kafka(case.name)
    topic = kafka.topic()
    for record in numbered(5):
        kafka.write(topic, [record])
    snapshot = case.server.snapshot()
    for record in numbered(20, 5):
        kafka.write(topic, [record])
    commit(kafka.consumer("app"), TopicPartition(topic, 0, 25))
    case.server.roll_back(snapshot)
    kafka = case.kafka(case.name)
    new = numbered(30, 100)
    kafka.write(topic, new)
    assert kafka.read(topic, start=kafka.committed("app", topic) or 25) == new


@pytest.mark.long  # The command waits 30 s for the bookie.
def test_the_command_fails_while_a_silent_bookie_may_have_a_ledger(case):
    cluster = case.server
    case.keep_messages()
    case.publish(range(15))
    snapshot = cluster.snapshot()
    case.offload()
    cluster.settle()
    with cluster.restored(snapshot), cluster.suspended("bookie-0"):
        status, output = cluster.admin("accept-metadata", "--yes")
    assert status == 1 and "GM-4007" in output and "remove-bookie" in output, output
    assert cluster.admin("accept-metadata", "--yes")[0] == 0
    cluster.start_broker(BROKER)
    assert case.numbers(case.name) == [*range(15)]
