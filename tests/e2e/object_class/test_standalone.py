"""Both storage classes on one server, with a directory as the object store."""

import shutil
import subprocess
from contextlib import closing

import pulsar
import pytest

from e2e.topics.context import Context, Record
from harness.names import unique
from harness.presets import write_config
from harness.rest import metric
from harness.server import Server
from harness.waiting import wait_until

from .load import Load

CONFIG = """
[standalone]
broker = {{ object_write_interval_ms = 5, storage_class = "{default}" }}

[standalone.offload]
url = "file://{root}/bucket"
deletion_lag_s = {lag}
sweep_interval_s = 1
settle_s = 1
attempt_timeout_s = 10
removal_grace_s = 0
"""
OBJECT = {"managedLedgerStorageClassName": "object"}
BOOKKEEPER = {"bookkeeperEnsemble": 1, "bookkeeperWriteQuorum": 1, "bookkeeperAckQuorum": 1}
RECORDS = [Record(f"key-{number % 3}", b"%d" % number) for number in range(30)]


def start(binary, root, default="bookkeeper", lag=600):
    return Server(binary, root / "data", write_config(root, CONFIG.format(root=root, default=default, lag=lag)))


def connect(server):
    return closing(Context(server.url, server.http, f"public/{unique('class')}", server.root, server))


def geminga(server, *arguments):
    done = subprocess.run([server.binary, "admin", *arguments], capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def fsck(server):
    return geminga(
        server, "storage", "fsck", "--verify", "--role=standalone", f"--config={server.config}", f"--data-dir={server.data_dir}"
    )


def log_objects(server):
    return sum(metric(server.http, "geminga_wal_log_objects_total"))


def test_the_class_changes_in_both_directions_under_load_and_through_kills(binary, tmp_path):
    with start(binary, tmp_path) as server, connect(server) as context:
        topic = context.topic()
        with Load(context.client, topic) as load:
            for policy in (OBJECT, BOOKKEEPER, OBJECT):
                load.await_progress()
                context.set_policy("persistence", policy)
                load.await_progress()
                before = log_objects(server)
                load.await_progress()
                assert (log_objects(server) > before) == (policy == OBJECT)
            usage = context.call("GET", "tenants/public/usage")
            assert usage["objectBytesIn"] + usage["bookkeeperBytesIn"] == usage["bytesInCounter"]
            assert min(usage["objectBytesIn"], usage["bookkeeperBytesIn"], usage["objectLogPuts"]) > 0
            server.restart()
            load.await_progress()
        assert list(dict.fromkeys(int(it.value) for it in context.read(topic))) == list(range(load.sent))


def test_a_tenant_that_is_created_again_has_no_usage(binary, tmp_path):
    with start(binary, tmp_path, "object") as server:
        namespace = server.create_tenant("billed")
        tenant, topic = server.rest("GET", "tenants/billed"), f"persistent/{namespace}/orders"
        with closing(pulsar.Client(server.url)) as client:
            producer = client.create_producer(f"persistent://{namespace}/orders")
            for _ in range(3):
                producer.send(bytes(10_000))
        assert server.rest("GET", "tenants/billed/usage")["objectLogPuts"] > 0
        for path in (f"{topic}?force=true", f"namespaces/{namespace}", "tenants/billed"):
            server.rest("DELETE", path)
        server.rest("PUT", "tenants/billed", tenant)
        wait_until(lambda: server.rest("GET", "tenants/billed/usage")["objectLogPuts"] == 0, "the usage starts again")


def test_policies_are_checked(binary, tmp_path):
    with start(binary, tmp_path) as server, connect(server) as context:
        command = ["namespaces", "policies", "set", context.namespace, "persistence", "class=object", f"--http={server.http}"]
        assert geminga(server, *command)[0] == 0
        path = f"namespaces/{context.namespace}/persistence"
        assert context.call("GET", path)["managedLedgerStorageClassName"] == "object"
        assert context.request("POST", path, BOOKKEEPER | {"managedLedgerStorageClassName": "tape"})[0] == 400
    with Server(binary, tmp_path / "without-store") as server, connect(server) as context:
        status, text = context.request("POST", f"namespaces/{context.namespace}/persistence", OBJECT)
        assert status == 412 and "GM-6012" in text, text
    with pytest.raises(RuntimeError, match="GM-6012"):
        Server(binary, tmp_path / "refused", environment={"GEMINGA_STANDALONE_BROKER_STORAGE_CLASS": "object"}).start()


def test_a_failed_store_delays_only_its_own_topics_and_is_explained(binary, tmp_path):
    with start(binary, tmp_path) as server, connect(server) as context:
        slow, fast, bucket = context.topic(), context.topic(), tmp_path / "bucket"
        context.call("POST", f"{slow}/persistence", OBJECT)
        with closing(context.connect()) as client, Load(client, slow) as load:
            load.await_progress()
            bucket.rename(tmp_path / "unmounted")
            # More than the whole budget of the topics on bookies.
            with closing(context.connect()) as flooding:
                flood = flooding.create_producer(slow, send_timeout_millis=0, batching_enabled=False)
                for _ in range(20):
                    flood.send_async(b"0".rjust(4_000_000), lambda *_: None)
                wait_until(
                    lambda: context.call("GET", f"{slow}/stats")["msgInCounter"] >= len(load.results) + 20, "the flood waits"
                )
                context.publish(fast, RECORDS)
                assert context.read(fast) == RECORDS and not bucket.exists()
                assert "is its file system mounted" in geminga(server, "explain", slow, f"--http={server.http}")[1]
                wait_until(
                    lambda: "has stored nothing" in geminga(server, "doctor", f"--http={server.http}")[1], "doctor reports it"
                )
                (tmp_path / "unmounted").rename(bucket)
                flood.flush()
            load.await_progress()


def test_doctor_stays_critical_while_no_log_can_start(binary, tmp_path):
    with start(binary, tmp_path) as server, connect(server) as context:
        topic = context.topic()
        context.call("POST", f"{topic}/persistence", OBJECT)
        (tmp_path / "bucket").rename(tmp_path / "unmounted")
        with closing(context.connect()) as client:
            client.create_producer(topic, send_timeout_millis=0).send_async(b"waits", lambda *_: None)
            wait_until(lambda: "has stored nothing" in geminga(server, "doctor", f"--http={server.http}")[1], "doctor reports it")
            (tmp_path / "unmounted").rename(tmp_path / "bucket")
            wait_until(lambda: metric(server.http, "geminga_wal_wait_seconds") == [0], "the wait ends")


def test_a_rebuild_reports_the_messages_in_logs_as_not_restored(binary, tmp_path):
    with start(binary, tmp_path, "object") as server, connect(server) as context:
        context.publish(context.topic(), RECORDS)
    shutil.rmtree(server.data_dir)
    with pytest.raises(RuntimeError, match="GM-6010"):
        server.start()
    place = ("--role=standalone", f"--config={server.config}", f"--data-dir={server.data_dir}")
    status, text = geminga(server, "storage", "rebuild", "--dry-run", *place)
    assert status == 3 and text.count("not offloaded") == 1 and "spare" not in text, text


@pytest.mark.full
def test_closed_ledgers_leave_the_log_and_deletion_leaves_only_seals(binary, tmp_path):
    def files():
        return {
            path: path.stat().st_size for path in (tmp_path / "bucket").rglob("*") if path.is_file() and path.name != "geminga.id"
        }

    with start(binary, tmp_path, "object", lag=0) as server, connect(server) as context:
        topic = context.topic()
        context.publish(topic, RECORDS)
        context.restart()
        assert context.read(topic) == RECORDS
        wait_until(lambda: context.call("GET", f"{topic}/internalStats")["ledgers"][0]["offloaded"], "the ledger is offloaded")
        context.call("PUT", f"{topic}/compaction")
        wait_until(lambda: context.call("GET", f"{topic}/compaction")["status"] == "SUCCESS", "the compaction ends")
        server.stop()
        assert fsck(server)[0] == 0
        server.start()
        assert context.read(topic, compacted=True) == RECORDS[-3:] and context.read(topic) == RECORDS
        context.call("DELETE", f"{topic}?force=true")
        context.call("DELETE", f"namespaces/{context.namespace}")
        server.stop()
        server.start()
        wait_until(lambda: set(files().values()) == {32}, "only seals remain", 150, ignoring=(FileNotFoundError,))
        server.stop()
        assert fsck(server)[0] == 0
        stray = next(iter(files())).parent / f"{99:020}"
        stray.write_bytes(b"left by a crashed writer")
        status, text = fsck(server)
        assert status == 4 and stray.name in text, text
