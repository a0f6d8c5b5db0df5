"""Backups and restores on one standalone server, whose ledgers have ten entries."""

import shutil
import threading
import time
import urllib.error
from contextlib import ExitStack

import pulsar
import pytest
from confluent_kafka import TopicPartition

from e2e.kafka.clients import Kafka, Record, commit, numbered, pulsar_client, sasl_plain
from harness.names import unique
from harness.presets import standalone, variables
from harness.waiting import TIMEOUT_S, wait_until

from .commands import Backups

FOREVER = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}


@pytest.fixture(scope="module")
def server(binary, tmp_path_factory):
    started = standalone(binary, tmp_path_factory.mktemp("standalone"), "kafka")
    started.environment |= variables("standalone_offload", removal_grace_s="0", settle_s="1", sweep_interval_s="1")
    with started:
        yield started


class Case(ExitStack):
    """A new namespace, a free name beside it, and a place for its backups."""

    def __init__(self, server, place):
        super().__init__()
        self.server, self.rest, self.backups = server, server.rest, Backups(server.binary, place, server.http)
        self.tenant = server.create_tenant(unique("tenant")).split("/")[0]
        self.name, self.copy = f"{self.tenant}/source", f"{self.tenant}/copy"
        self.rest("PUT", f"namespaces/{self.name}")
        self.client = self.enter_context(pulsar_client(server.url))

    def keep_messages(self):
        self.rest("POST", f"namespaces/{self.name}/retention", FOREVER)

    def kafka(self, namespace):
        return self.enter_context(Kafka(self.server.address_of("kafka"), **sasl_plain(namespace)))

    def publish(self, numbers, namespace="", topic="t"):
        producer = self.client.create_producer(f"{namespace or self.name}/{topic}")
        ids = [producer.send(b"%d" % number, partition_key=f"key-{number % 3}") for number in numbers]
        producer.close()
        return ids

    def read(self, namespace, **options):
        reader, found = self.client.create_reader(f"{namespace}/t", pulsar.MessageId.earliest, **options), []
        while reader.has_message_available():
            message = reader.read_next(TIMEOUT_S * 1000)
            found.append((int(message.data()), message.message_id().ledger_id(), message.message_id().entry_id()))
        reader.close()
        return found

    def numbers(self, namespace, **options):
        return [number for number, *_ in self.read(namespace, **options)]

    def back_up(self, *flags):
        return self.backups.run("create", f"--namespace={self.name}", *flags)

    def restore_copy(self, *flags):
        return self.backups.run("restore", f"--as={self.copy}", *flags)

    def ledgers(self):
        return self.rest("GET", f"persistent/{self.name}/t/internalStats")["ledgers"]


@pytest.fixture
def case(server, tmp_path):
    with Case(server, tmp_path / "backups") as created:
        yield created


def test_a_copy_keeps_ids_acknowledgements_policies_and_schemas(case):
    case.keep_messages()
    case.rest("POST", f"namespaces/{case.name}/messageTTL", 3600)
    consumer = case.client.subscribe(f"{case.name}/t", "s", pulsar.ConsumerType.Shared)
    case.rest("POST", f"persistent/{case.name}/t/permissions/alice", ["consume"])
    case.rest("POST", f"schemas/{case.name}/typed/schema", {"type": "STRING", "schema": "", "properties": {}})
    case.publish(range(400))  # More ledgers than a topic record lists.
    for _ in range(400):
        if int((message := consumer.receive(TIMEOUT_S * 1000)).data()) % 7:
            consumer.acknowledge(message)
    consumer.close()
    case.rest("PUT", f"persistent/{case.name}/t/unload")
    case.back_up()
    case.restore_copy()

    assert case.read(case.copy) == case.read(case.name)
    assert case.rest("GET", f"namespaces/{case.copy}/messageTTL") == 3600
    assert case.rest("GET", f"persistent/{case.copy}/t/permissions") == {"alice": ["consume"]}
    assert case.rest("GET", f"schemas/{case.copy}/typed/schema")["type"] == "STRING"
    case.publish([400], case.copy)
    case.server.restart()
    with pulsar_client(case.server.url) as client:
        consumer, expected = client.subscribe(f"{case.copy}/t", "s"), [*range(0, 400, 7), 400]
        assert [int(consumer.receive(TIMEOUT_S * 1000).data()) for _ in expected] == expected


def test_an_increment_copies_only_new_messages_and_pruning_keeps_the_newest(case):
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    case.publish(range(25))
    first = case.back_up()
    assert case.back_up()["copiedBytes"] == 0
    case.publish(range(25, 27))
    assert 0 < case.back_up()["copiedBytes"] < first["copiedBytes"] / 5
    case.restore_copy(f"--backup={first['id']}")
    assert case.numbers(case.copy) == list(range(25))

    case.publish(range(27, 45))
    case.rest("POST", f"persistent/{case.name}/t/subscription/s/skip/41")
    wait_until(lambda: len(case.ledgers()) == 1, "the consumed ledgers are trimmed")
    newest = case.back_up("--keep=1")
    assert ([it["id"] for it in case.backups.run("list")], len(case.backups.chunks())) == ([newest["id"]], 1)
    assert "GM-1005" in case.backups.refusal("restore", f"--as={case.copy}")
    assert case.numbers(case.copy) == list(range(25))
    case.restore_copy("--overwrite")
    assert case.numbers(case.copy) == list(range(40, 45))
    assert "--namespace" in case.backups.refusal("create")


@pytest.mark.parametrize("pattern", ["topics/*/log/*", "namespaces/*/*", "backups/*"])
def test_a_damaged_backup_is_refused_with_the_name_of_the_file(case, pattern):
    case.keep_messages()
    case.publish(range(15))
    case.back_up()
    (file,) = case.backups.place.glob(pattern)
    good = file.read_bytes()
    file.write_bytes(good[:-1] + bytes([good[-1] ^ 1]))
    for command in (["verify"], ["restore", f"--as={case.copy}"], ["restore", "--overwrite"]):
        text = case.backups.refusal(*command)
        assert "GM-6017" in text and str(file) in text, text
    assert case.numbers(case.name) == list(range(15))
    assert case.copy not in case.rest("GET", f"namespaces/{case.tenant}")
    file.write_bytes(good)
    case.backups.run("verify")
    case.restore_copy()
    assert case.numbers(case.copy) == list(range(15))


def test_an_unfinished_restore_reserves_its_name_until_it_is_aborted(case):
    case.keep_messages()
    case.publish(range(15))
    case.back_up()
    (chunk,) = case.backups.chunks()
    chunk.unlink()
    assert f"{chunk}: missing" in case.backups.refusal("restore", f"--as={case.copy}")
    with pytest.raises(urllib.error.HTTPError, match="412"):
        case.rest("PUT", f"namespaces/{case.copy}")
    case.restore_copy("--abort")
    case.rest("PUT", f"namespaces/{case.copy}")
    assert case.rest("GET", f"persistent/{case.copy}") == []


def test_a_restore_up_to_a_time_leaves_out_later_messages_and_skips_no_new_one(case):
    case.keep_messages()
    case.publish(range(15))
    until_ms = int(time.time() * 1000)
    wait_until(lambda: time.time() * 1000 > until_ms + 2, "the clock has moved on")
    case.publish(range(15, 35))
    case.rest("PUT", f"persistent/{case.name}/t/subscription/late")
    commit(case.kafka(case.name).consumer("group"), TopicPartition("t", 0, 35))
    case.back_up()
    case.restore_copy(f"--until={until_ms}")
    assert case.numbers(case.copy) == list(range(15))
    case.publish([99], case.copy)
    assert case.client.subscribe(f"{case.copy}/t", "late").receive(TIMEOUT_S * 1000).data() == b"99"
    assert case.kafka(case.copy).member("group", "t").poll(TIMEOUT_S).value() == b"99"


def test_a_tenant_keeps_its_users_and_compacted_views_under_another_name(case):
    case.rest("PUT", f"tenants/{case.tenant}/users/alice", {"password": "correct horse"})
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    case.publish(range(35))
    case.rest("PUT", f"persistent/{case.name}/t/compaction")
    wait_until(lambda: case.rest("GET", f"persistent/{case.name}/t/compaction")["status"] == "SUCCESS", "compaction")
    case.backups.run("create", f"--tenant={case.tenant}")
    tenant = unique("renamed")
    case.backups.run("restore", f"--as={tenant}")
    assert case.numbers(f"{tenant}/source", is_read_compacted=True) == [32, 33, 34]
    assert "alice" in str(case.rest("GET", f"tenants/{tenant}/users"))


def test_transactions_are_whole_and_offsets_never_ahead_of_their_results(case):
    kafka, stop = case.kafka(case.name), threading.Event()
    topics = [kafka.topic(name=f"out-{number}") for number in range(6)]
    kafka.write(kafka.topic(name="in"), numbered(1))
    group, committed = kafka.consumer("group").consumer_group_metadata(), []
    producer, never_ends = kafka.transactional("pipeline"), kafka.transactional("open")

    def transact():
        for number in range(100_000):
            producer.begin_transaction()
            for topic in topics:
                producer.produce(topic, b"%d" % number)
            producer.send_offsets_to_transaction([TopicPartition("in", 0, number + 1)], group, TIMEOUT_S)
            producer.flush(TIMEOUT_S)
            if number % 4 == 3:
                producer.abort_transaction(TIMEOUT_S)
            else:
                producer.commit_transaction(TIMEOUT_S)
                committed.append(number)
            if stop.is_set():
                return

    never_ends.begin_transaction()
    never_ends.produce(topics[0], b"open")
    never_ends.flush(TIMEOUT_S)
    thread = threading.Thread(target=transact)
    thread.start()
    try:
        wait_until(lambda: len(committed) > 4, "transactions are committed")
        backups = [(len(committed), case.back_up()["id"]) for _ in range(4)]
    finally:
        stop.set()
        thread.join()
    for nth, (known, backup) in enumerate(backups):
        case.backups.run("restore", f"--as={case.copy}-{nth}", f"--backup={backup}")
        copy = case.kafka(f"{case.copy}-{nth}")
        logs = []
        for topic in topics:
            (end,) = copy.write(topic, [Record(None, b"-1")])
            log = wait_until(lambda: end in (it := copy.log(topic)) and it, "open transactions are aborted")  # noqa: B023
            logs.append([int(record.value) for record in log.values()][:-1])
        assert logs == [committed[: max(known, len(logs[0]))]] * len(topics)
        assert 0 < copy.committed("group", "in") <= logs[0][-1] + 1


def test_a_backup_protects_the_offloaded_objects_that_it_refers_to(case):
    case.keep_messages()
    before = set(case.server.root.glob("bucket/*/*/*/*/*"))
    last = case.publish(range(35))[-1]
    case.rest("PUT", f"persistent/{case.name}/t/offload", {"ledgerId": last.ledger_id(), "entryId": 0, "partitionIndex": -1})
    wait_until(lambda: case.rest("GET", f"persistent/{case.name}/t/offload")["status"] == "SUCCESS", "offloading")
    objects = set(case.server.root.glob("bucket/*/*/*/*/*")) - before
    ledgers = {path for path in objects if len(path.name.split("-")[0]) < 20}
    case.back_up("--refer-to-offloaded")
    assert len(ledgers) == 3 and b"key-" in (chunk := case.backups.chunks()[0].read_bytes()) and chunk.count(b"key-") == 5

    # The sweep has passed the protected objects once it has deleted later ones.
    last = case.publish(range(15), topic="other")[-1]
    case.rest("PUT", f"persistent/{case.name}/other/offload", {"ledgerId": last.ledger_id(), "entryId": 0, "partitionIndex": -1})
    wait_until(lambda: case.rest("GET", f"persistent/{case.name}/other/offload")["status"] == "SUCCESS", "offloading")
    others = set(case.server.root.glob("bucket/*/*/*/*/*")) - before - objects
    for topic in ("t", "other"):
        case.rest("DELETE", f"persistent/{case.name}/{topic}?force=true")
    wait_until(lambda: not any(path.exists() for path in others), "unprotected objects are deleted")
    case.restore_copy()
    assert case.numbers(case.copy) == list(range(35))

    # A restored ledger is offloaded under the id in its positions.
    case.rest("PUT", f"persistent/{case.copy}/t/offload", {"ledgerId": case.read(case.copy)[-1][1], "entryId": 0})
    wait_until(lambda: case.rest("GET", f"persistent/{case.copy}/t/offload")["status"] == "SUCCESS", "offloading")
    case.rest("POST", f"persistent/{case.copy}/t/offloadPolicies", {"managedLedgerOffloadedReadPriority": "TIERED_STORAGE_FIRST"})
    case.rest("PUT", f"persistent/{case.copy}/t/unload")
    assert case.numbers(case.copy) == list(range(35))

    moved = shutil.move(min(ledgers), case.server.root / "moved")
    assert min(ledgers).name in case.backups.refusal("verify")
    shutil.move(moved, min(ledgers))
    case.backups.run("prune", "--keep=0")
    wait_until(lambda: not any(path.exists() for path in ledgers), "released objects are deleted")
