"""Restores that write history to the object store, and restores in stages."""

import random
from contextlib import ExitStack

import pulsar
import pytest

from harness.presets import standalone, variables
from harness.rest import metric
from harness.tools import output

from .case import Case
from .commands import Backups

OFFLOAD_ALL = {"managedLedgerOffloadThresholdInBytes": 0}


def journal_bytes(server):
    return sum(metric(server.http, "geminga_bookie_journal_written_bytes_total"))


def offloaded(case):
    return [ledger["offloaded"] for ledger in case.ledgers(case.copy) if ledger["entries"]]


def test_offloaded_ledgers_return_to_the_object_store(case):
    case.keep_messages()
    case.publish(range(35))
    case.offload()
    case.back_up()
    case.restore_copy()
    assert offloaded(case) == [True, True, True, False]
    assert case.read(case.copy) == case.read(case.name)
    case.publish([35], case.copy)
    assert case.numbers(case.copy) == [*range(36)]


def test_small_ledgers_share_objects_that_a_rebuild_can_read(binary, tmp_path):
    server = standalone(binary, tmp_path)
    server.environment |= variables("standalone_offload", compound_below="1MiB")
    with server, Case(server, tmp_path / "backups") as case:
        case.keep_messages()
        case.publish(range(405))
        case.rest("POST", f"namespaces/{case.name}/offloadPolicies", OFFLOAD_ALL)
        case.back_up()
        before = set((tmp_path / "bucket").glob("*/*/*/*/*"))
        case.restore_copy()
        assert len(set((tmp_path / "bucket").glob("*/*/*/*/*")) - before) < 10
        assert all(offloaded(case)) and case.read(case.copy) == case.read(case.name)
        server.stop()
        flags = ["--role=standalone", f"--config={server.config}", f"--data-dir={server.data_dir}"]
        output(binary, "admin", "storage", "fsck", "--verify", *flags)
        assert f"{case.copy}/t: 41 ledgers, 405 entries" in output(binary, "admin", "storage", "rebuild", "--dry-run", *flags)


@pytest.mark.long
def test_a_history_of_ten_times_the_disk_is_restored(binary, mounts, tmp_path):
    disk_mib, message_kib = 100, 512
    count = 10 * disk_mib * 1024 // message_kib
    body = random.Random(1).randbytes(message_kib << 10)
    small_files = variables("standalone_bookie", journal_file_size="4MiB", write_cache="4MiB", disk_reserve="4MiB")
    with ExitStack() as stack:
        source, target = (tmp_path / name for name in ("source", "target"))
        for root in (source, target, target / "data"):
            root.mkdir()
        output("mount", "-t", "tmpfs", "-o", f"size={disk_mib}m", "tmpfs", str(target / "data"))
        stack.callback(output, "umount", str(target / "data"))
        servers = [standalone(binary, root) for root in (source, target)]
        servers[0].environment |= variables("standalone_broker", ledger_entries="500")
        servers[1].environment |= small_files
        case = stack.enter_context(Case(stack.enter_context(servers[0]), tmp_path / "backups"))
        case.keep_messages()
        case.rest("POST", f"namespaces/{case.name}/offloadPolicies", OFFLOAD_ALL)
        producer = case.client.create_producer(f"{case.name}/t")
        for number in range(count):
            producer.send(b"%08d" % number + body)
        case.back_up()

        server = stack.enter_context(servers[1])
        Backups(binary, case.backups.place, server.http).run("restore")
        with open(f"/proc/{server.process.pid}/status") as status:
            peak_mib = next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) >> 10
        print(f"figure: {10 * disk_mib} MiB in ledgers of 250 MiB were restored with a peak of {peak_mib} MiB")
        assert peak_mib < 250
        client = pulsar.Client(server.url)
        stack.callback(client.close)
        reader = client.create_reader(f"{case.name}/t", pulsar.MessageId.earliest, receiver_queue_size=20)
        assert all(reader.read_next(60_000).data() == b"%08d" % number + body for number in range(count))


@pytest.mark.parametrize("is_offloaded", [False, True], ids=["on_bookies", "in_the_store"])
def test_a_staged_restore_catches_up_with_every_change(case, is_offloaded):
    topics = f"persistent/{case.name}"
    case.keep_messages()
    if is_offloaded:
        case.rest("POST", f"namespaces/{case.name}/offloadPolicies", OFFLOAD_ALL)
    for topic in ("t", "idle", "deleted", "recreated", "compacted"):
        case.publish(range(15), topic=topic)
    case.publish(range(405), topic="truncated")
    case.compact("compacted")
    case.rest("PUT", f"{topics}/parts/partitions", 2)
    case.back_up()
    case.restore_copy("--stage")
    assert case.copy not in case.rest("GET", f"namespaces/{case.tenant}")

    case.publish(range(15, 18))
    case.back_up()
    case.restore_copy("--stage")

    for path in ("deleted", "recreated", "parts/partitions", "truncated/truncate"):
        case.rest("DELETE", f"{topics}/{path}")
    case.client.subscribe(f"{case.name}/t", "s").close()
    for topic in ("t", "recreated", "new", "compacted", "truncated"):
        case.publish(range(100, 117), topic=topic)
    case.compact("compacted")
    case.back_up()
    case.restore_copy()

    for listing in ("", "/partitioned"):
        source, copy = (case.rest("GET", f"persistent/{name}{listing}") for name in (case.name, case.copy))
        assert sorted(name.replace(case.copy, case.name) for name in copy) == sorted(source)
    for topic in ("t", "idle", "recreated", "new", "truncated"):
        assert case.read(case.copy, topic) == case.read(case.name, topic), topic
    assert case.numbers(case.copy, topic="compacted", is_read_compacted=True) == [114, 115, 116]
    assert not case.rest("GET", f"persistent/{case.copy}/t/properties")
    assert case.rest("GET", f"persistent/{case.copy}/t/stats")["subscriptions"]["s"]["msgBacklog"] == 17


def test_the_last_restore_writes_only_the_increment(binary, tmp_path):
    server = standalone(binary, tmp_path)
    server.environment |= variables("standalone_broker", ledger_entries="1000")
    with server, Case(server, tmp_path / "backups") as case:
        case.keep_messages()
        producer = case.client.create_producer(f"{case.name}/t")
        for number in range(40):
            producer.send(b"%d" % number + b" " * 100_000)
        case.back_up("--close-ledgers")
        case.restore_copy("--stage")
        case.publish([40])
        case.back_up()
        before = journal_bytes(server)
        case.restore_copy()
        assert journal_bytes(server) - before < 400_000
        assert case.numbers(case.copy) == [*range(41)]


def test_a_staged_restore_can_be_aborted_and_is_not_continued_up_to_a_time(case):
    case.keep_messages()
    case.publish(range(15))
    case.back_up()
    elsewhere = f"--as={case.tenant}-new/copy"
    case.backups.run("restore", elsewhere, "--stage")
    assert "has an unfinished restore of staged" in case.backups.refusal("restore", elsewhere, "--until=0s")
    case.backups.run("restore", elsewhere, "--abort")
    assert f"{case.tenant}-new" not in case.rest("GET", "tenants")
    case.backups.run("restore", elsewhere)
    assert case.numbers(f"{case.tenant}-new/copy") == [*range(15)]


def test_a_staged_namespace_that_the_source_has_deleted_is_removed(case):
    gone, target = f"{case.tenant}/gone", f"{case.tenant}-new"
    case.rest("PUT", f"namespaces/{gone}")
    case.client.subscribe(f"{gone}/t", "s").close()
    case.publish(range(15), gone)
    case.backups.run("create", f"--tenant={case.tenant}")
    for name in (target, f"{target}-aborted"):
        case.backups.run("restore", f"--as={name}", "--stage")
    case.rest("DELETE", f"persistent/{gone}/t?force=true")
    case.rest("DELETE", f"namespaces/{gone}")
    case.backups.run("create", f"--tenant={case.tenant}", "--keep=1")
    case.backups.run("restore", f"--as={target}")
    case.rest("PUT", f"namespaces/{target}/gone")
    aborted = case.backups.run("restore", f"--namespace={gone}", f"--as={target}-aborted/gone", "--abort")
    assert "Deleted 1 " in aborted["result"] and f"{target}-aborted" not in case.rest("GET", "tenants")


def test_staging_deletes_no_namespace_in_use(case):
    case.keep_messages()
    case.publish(range(5))
    case.back_up()
    assert "already exists" in case.backups.refusal("restore", "--stage", "--overwrite")
    assert case.numbers(case.name) == [*range(5)]
