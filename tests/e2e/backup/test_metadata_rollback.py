"""A cluster runs on after a snapshot of etcd, which is then restored."""

import pulsar
import pytest
from confluent_kafka import TopicPartition
from pulsar.schema import AvroSchema, Integer, Record

from e2e.kafka.clients import commit, numbered
from harness.presets import variables
from harness.waiting import wait_until

from .case import Case
from .deployments import BROKER, QUICK_DELETION, ClusterDeployment, StandaloneDeployment, ledger_objects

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
        (first,) = case.publish([1])
        assert case.numbers(case.name) == [*range(FIRST, FIRST + 30), 1]
        cluster.roll_back(snapshot)
        (second,) = case.publish([2])
        assert second.ledger_id() > first.ledger_id() + 10_000, "no id is used twice, although no bookie knows them"


def test_the_log_objects_from_before_a_rollback_are_deleted(binary, etcd, tmp_path, monkeypatch):
    for name, value in variables("broker_offload", **QUICK_DELETION).items():
        monkeypatch.setenv(name, value)  # For `accept-metadata`.
    with ClusterDeployment(binary, tmp_path, bookies=0) as cluster, Case(cluster, tmp_path / "backups") as case:
        case.publish(range(25))
        snapshot = cluster.snapshot()
        (log,) = cluster.bucket.glob("*/wal/*")
        case.publish(range(25))
        cluster.restart()
        cluster.roll_back(snapshot)
        case.rest("DELETE", f"persistent/{case.name}/t?force=true")
        cluster.restart()
        wait_until(lambda: len(list(log.glob("log/*"))) <= 2, "only the seal stays")


def test_no_ledger_is_given_up_that_may_be_in_a_store_or_object_which_cannot_be_read(binary, etcd, tmp_path):
    cluster, own = ClusterDeployment(binary, tmp_path), tmp_path / "own"
    own.mkdir()
    config = tmp_path / "geminga.toml"
    without_store = config.read_text()
    stores = f'stores = [{{ name = "own", tenants = ["tenant*"], url = "file://{own}" }}]'
    with_store = without_store.replace("deletion_lag_s = 0", f"deletion_lag_s = 0, {stores}")
    config.write_text(with_store)
    with cluster, Case(cluster, tmp_path / "backups") as case:
        case.keep_messages()
        case.publish(range(15), topic="earlier")
        case.offload("earlier")
        case.rest("DELETE", f"persistent/{case.name}/earlier?force=true")
        case.publish(range(15))
        cluster.settle()
        snapshot = cluster.snapshot()
        earlier = ledger_objects(own)
        case.offload()
        cluster.settle()
        (path,) = ledger_objects(own) - earlier
        intact = path.read_bytes()
        with cluster.restored(snapshot):
            for text, contents, reason in [(without_store, intact, "store own"), (with_store, intact[:-1], path.name)]:
                config.write_text(text)
                path.write_bytes(contents)
                status, output = cluster.admin("accept-metadata", "--yes")
                assert status == 1 and reason in output and "--drop-missing" in output, output
        path.write_bytes(intact)
        assert cluster.admin("accept-metadata", "--yes")[0] == 0
        cluster.start_broker(BROKER)
        assert case.numbers(case.name) == [*range(15)]

        with cluster.restored(snapshot):
            path.write_bytes(intact[:-1])
            status, output = cluster.admin("accept-metadata", "--yes", "--drop-missing")
        assert status == 0 and "removed 1 ledgers" in output, output


def test_a_ledger_stays_on_its_bookie_if_its_object_was_deleted_since(binary, tmp_path):
    server = StandaloneDeployment(binary, tmp_path)
    server.environment.update(variables("standalone_offload", deletion_lag_s="3600"))
    with server, Case(server, tmp_path / "backups") as case:
        case.keep_messages()
        case.publish(range(25))
        case.offload()
        snapshot = server.snapshot()
        assert ledger_objects(tmp_path / "bucket")
        case.rest("DELETE", f"persistent/{case.name}/t?force=true")
        wait_until(lambda: not ledger_objects(tmp_path / "bucket"), "the objects are deleted")
        server.roll_back(snapshot)
        case.back_up("--refer-to-offloaded")
        case.restore_copy()
        assert case.numbers(case.copy) == [*range(25)]


def test_sequence_ids_can_be_used_again_but_schema_versions_are_not(case):
    def send_sequence(numbers):
        producer = case.client.create_producer(f"{case.name}/t", producer_name="app")
        for number in numbers:
            producer.send(b"%d" % number, sequence_id=100 + number)
        producer.close()

    def send_order(*fields):
        order = type("Order", (Record,), {name: Integer(required_default=True) for name in fields})
        producer = case.client.create_producer(f"{case.name}/orders", schema=AvroSchema(order))
        producer.send(order(**dict.fromkeys(fields, 1)))
        producer.close()

    case.keep_messages()
    case.rest("POST", f"namespaces/{case.name}/deduplication", True)
    send_sequence(range(5))
    send_order("id")
    snapshot = case.server.snapshot()
    send_sequence(range(5, 25))
    send_order("id", "amount")
    case.server.restart()
    case.server.roll_back(snapshot)
    assert case.numbers(case.name) == [*range(10)]
    send_sequence(range(25))
    assert case.numbers(case.name) == [*range(25)]
    send_order("id", "discount")
    reader = case.client.create_reader(f"{case.name}/orders", pulsar.MessageId.earliest)
    assert len({reader.read_next(10_000).schema_version() for _ in range(3)}) == 3


def test_the_first_schema_version_is_not_used_again(case):
    def send_order(field):
        order = type("Order", (Record,), {field: Integer(required_default=True)})
        producer = case.client.create_producer(f"{case.name}/t", schema=AvroSchema(order))
        producer.send(order(**{field: 1}))
        producer.close()

    case.keep_messages()
    case.publish([0])
    snapshot = case.server.snapshot()
    send_order("id")
    case.server.roll_back(snapshot)
    send_order("discount")
    reader = case.client.create_reader(f"{case.name}/t", pulsar.MessageId.earliest)
    _, forgotten, new = (reader.read_next(10_000).schema_version() for _ in range(3))
    assert forgotten != new


def test_the_offsets_of_deleted_records_are_not_used_again(case):
    kafka = case.kafka(case.name)
    topic = kafka.topic()
    kafka.write(topic, numbered(5))
    snapshot = case.server.snapshot()
    for record in numbered(20, 5):
        kafka.write(topic, [record])
    case.rest("DELETE", f"persistent/{case.name}/{topic}/truncate")
    wait_until(lambda: not any(it["entries"] for it in case.ledgers(topic=f"{topic}-partition-0")), "the topic is trimmed")
    case.server.settle()
    case.server.roll_back(snapshot)
    assert case.kafka(case.name).write(topic, numbered(1)) == [25]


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


def test_a_topic_whose_newest_ledger_was_deleted_ends_with_the_one_before(case):
    case.keep_messages()
    case.publish(range(15))
    case.offload()
    case.rest("PUT", f"persistent/{case.name}/t/unload")
    case.server.settle()
    snapshot = case.server.snapshot()
    objects = {path: path.read_bytes() for path in ledger_objects(case.server.bucket)}
    case.rest("DELETE", f"persistent/{case.name}/t?force=true")
    case.server.settle()
    wait_until(lambda: not all(path.exists() for path in objects), "the object is deleted")
    for path, contents in objects.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(contents)
    case.server.roll_back(snapshot)
    assert case.numbers(case.name) == [*range(10)]
    case.publish([100])
    assert case.numbers(case.name) == [*range(10), 100]


def test_the_next_backup_lacks_a_ledger_that_was_removed_from_the_middle(case):
    case.keep_messages()
    case.publish(range(15))
    case.offload()
    earlier = ledger_objects(case.server.bucket)
    case.publish(range(15, 25))
    case.offload()
    case.server.settle()
    case.back_up()
    snapshot = case.server.snapshot()
    (second,) = ledger_objects(case.server.bucket) - earlier
    second.unlink()
    case.server.roll_back(snapshot)
    case.publish([100])
    assert case.back_up()["copiedBytes"] > case.back_up()["copiedBytes"] == 0
    case.restore_copy()
    assert case.numbers(case.copy) == case.numbers(case.name) == [*range(10), *range(20, 25), 100]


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
