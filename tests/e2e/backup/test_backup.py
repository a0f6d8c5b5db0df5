"""Backups and restores on one standalone server."""

import shutil
import threading
import urllib.error

import pulsar
import pytest
from confluent_kafka import TopicPartition

from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Record, numbered, pulsar_client
from e2e.mqtt.clients import Mqtt
from e2e.rocketmq.clients import Client, bodies
from harness.names import unique
from harness.presets import standalone, variables
from harness.rest import proxy
from harness.waiting import TIMEOUT_S, wait_until

from .case import Case
from .commands import Backups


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
    case.kafka(case.name).topic(partitions=2)
    case.back_up()
    (chunk,) = case.backups.chunks()
    chunk.unlink()
    assert f"{chunk}: missing" in case.backups.refusal("restore", f"--as={case.copy}")
    with pytest.raises(urllib.error.HTTPError, match="412"):
        case.rest("PUT", f"namespaces/{case.copy}")
    case.restore_copy("--abort")
    case.rest("PUT", f"namespaces/{case.copy}")
    assert case.rest("GET", f"persistent/{case.copy}") == []


def test_a_new_directory_is_private_and_a_wrong_place_is_named(case, tmp_path):
    assert "there is no directory" in case.backups.refusal("list")
    case.back_up()
    assert case.backups.place.stat().st_mode & 0o077 == 0
    (tmp_path / "file").touch()
    for place, expected in ((tmp_path / "file", "cannot create the directory"), ("ftp://x/y", "the place")):
        assert expected in Backups(case.server.binary, place, case.server.http).refusal("create")


def test_overwrite_replaces_partitioned_topics_and_those_with_clients(case):
    case.keep_messages()
    kafka = case.kafka(case.name)
    kafka.write(kafka.topic(partitions=2, name="orders"), numbered(3))
    case.publish(range(5))
    case.back_up()
    kafka.write("orders", numbered(3, 3))
    case.client.subscribe(f"{case.name}/t", "connected")
    case.client.create_producer(f"{case.name}/t").send(b"99")
    # The clients reconnect while the other topics are deleted.
    for number in range(40):
        case.publish([number], topic=f"u-{number}")
    case.backups.run("restore", "--overwrite")
    assert case.numbers(case.name) == list(range(5))
    assert case.kafka(case.name).read("orders") == numbered(3)
    assert case.rest("GET", f"namespaces/{case.name}/autoTopicCreation") is None


def test_a_backup_goes_on_without_a_partitioned_topic_that_is_deleted_meanwhile(case):
    case.keep_messages()
    case.rest("PUT", f"persistent/{case.name}/going/partitions", 2)
    for topic in ("t", "going-partition-0", "going-partition-1"):
        case.publish(range(3), topic=topic)
    is_first = threading.Lock()

    def delete_before_its_copy(path):
        if "going-partition-1" in path and is_first.acquire(blocking=False):
            case.rest("DELETE", f"persistent/{case.name}/going/partitions")

    with proxy(case.server.http, delete_before_its_copy) as url:
        assert Backups(case.server.binary, case.backups.place, url).run("create", f"--namespace={case.name}")["topics"] == 1
    case.restore_copy()
    assert case.rest("GET", f"namespaces/{case.copy}/topics") == [f"persistent://{case.copy}/t"]
    assert case.numbers(case.copy) == [0, 1, 2]


def test_a_copy_shares_nothing_with_its_original(case):
    amqp, mqtt = Amqp(case.server.address_of("amqp")), Mqtt(case.server.address_of("mqtt"))
    amqp, mqtt = case.enter_context(amqp), case.enter_context(mqtt)

    def rocketmq(namespace):
        return case.enter_context(Client(case.server.address_of("rocketmq"), namespace=namespace))

    def publish(namespace, body):
        channel = amqp.channel(virtual_host=namespace)
        channel.publish("durable", body)
        channel.publish("transient", body)
        mqtt.client(login=(namespace, "none")).publish("state", body)
        rocketmq(namespace).send("jobs", body)

    channel = amqp.channel(virtual_host=case.name)
    channel.queue("durable")
    channel.queue("transient", durable=False)
    channel.queue_bind(channel.queue("private", durable=False, exclusive=True), "amq.fanout")
    mqtt.client("device", persistent=True, login=(case.name, "none")).subscribe("state").close()
    publish(case.name, b"before")
    case.back_up()
    case.restore_copy()
    for namespace in (case.name, case.copy):
        publish(namespace, namespace.encode())
    for namespace in (case.copy, case.name):
        channel, expected = amqp.channel(virtual_host=namespace), [b"before", namespace.encode()]
        assert channel.drain("durable") == expected
        assert channel.drain("transient") == (expected if namespace == case.name else expected[1:])
        assert mqtt.client("device", persistent=True, login=(namespace, "none")).receive(2) == expected
        assert sorted(bodies(rocketmq(namespace).consumer("jobs", "workers").consume(2))) == expected
    assert not amqp.channel(virtual_host=case.copy).exists("private")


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


def test_a_backup_protects_no_objects_in_the_store_of_a_tenant(binary, tmp_path):
    server = standalone(binary, tmp_path)
    store = f'{{ name = "own", tenants = ["tenant*"], url = "file://{tmp_path}/own" }}'
    server.config.write_text(server.config.read_text().replace("offload = {", f"offload = {{ stores = [{store}],"))
    server.environment |= variables("standalone_offload", removal_grace_s="0", settle_s="1", sweep_interval_s="1")
    with server, Case(server, tmp_path / "backups") as case:
        case.keep_messages()
        last = case.publish(range(35))[-1]
        case.rest("PUT", f"persistent/{case.name}/t/offload", {"ledgerId": last.ledger_id(), "entryId": 0})
        wait_until(lambda: case.rest("GET", f"persistent/{case.name}/t/offload")["status"] == "SUCCESS", "offloading")
        objects = list(tmp_path.glob("own/*/*/*/*/*"))
        assert objects
        case.back_up("--refer-to-offloaded")
        case.rest("DELETE", f"persistent/{case.name}/t?force=true")
        wait_until(lambda: not any(path.exists() for path in objects), "the objects are deleted")
        case.restore_copy()
        assert case.numbers(case.copy) == list(range(35))
