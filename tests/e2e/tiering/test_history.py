"""Topics with so many ledgers that their list is in pages and in the archive."""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import confluent_kafka
import pulsar
import pytest

from harness.presets import variables
from harness.rest import call, get_text, request
from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

from .history import NAMESPACE, History, fsck, history_cluster, stored
from .tiered import has_archive

COUNT = 260
WAIT_MS = TIMEOUT_S * 1000
NODES = f"{2**64 - 1}-*"


@pytest.fixture(scope="module")
def written(binary, tmp_path_factory):
    """The first half of the topic is archived, and the second is in pages."""
    root = tmp_path_factory.mktemp("history")
    (root / "bucket").mkdir()
    settings = variables("standalone", broker_ledger_entries="1", offload_url=f"file://{root}/bucket", offload_deletion_lag_s="0")
    with Server(binary, root / "data", ports=("pulsar", "http", "kafka"), environment=settings) as server:
        call(server.http, "POST", f"{NAMESPACE}/retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1})
        topic = History(server.url, server.http)
        topic.publish(COUNT)
        topic.rest("PUT", "/offload", position(topic, COUNT // 2))
        wait_until(lambda: topic.rest("GET", "/offload")["status"] == "SUCCESS", "the offload ends")
        wait_until(lambda: has_archive(root), "there is an archive")
        yield server, topic


@pytest.fixture
def topic(written):
    written[1].rest("PUT", "/unload")
    return written[1]


def position(topic, number):
    return {"ledgerId": topic.ids[number].ledger_id(), "entryId": 0}


def cold(topic, method, path, body=None):
    topic.rest("PUT", "/unload")
    return topic.rest(method, path, body)


def backlog(topic, name):
    return cold(topic, "GET", "/stats")["subscriptions"][name]["msgBacklog"]


def test_a_reader_gets_everything_and_stats_list_every_ledger(topic):
    assert topic.read() == list(range(COUNT))
    ledgers = cold(topic, "GET", "/internalStats")["ledgers"]
    assert [ledger["ledgerId"] for ledger in ledgers] == [id.ledger_id() for id in topic.ids]
    assert cold(topic, "GET", "/stats")["offloadedStorageSize"] == sum(ledger["size"] for ledger in ledgers[: COUNT // 2])
    assert cold(topic, "PUT", "/backlogSize", position(topic, 70)) == sum(ledger["size"] for ledger in ledgers[71:])


@pytest.mark.parametrize("number", [1, 63, 64, 170, 224])
def test_seeks_by_id_time_and_offset(written, topic, number):
    with topic.client() as client:
        message = client.create_reader(topic.name, topic.ids[number - 1]).read_next(WAIT_MS)
    assert int(message.data()) == number
    found = cold(topic, "GET", f"/messageid/{message.publish_timestamp()}")["ledgerId"]
    # Several messages may share a millisecond.
    assert found in [id.ledger_id() for id in topic.ids[max(0, number - 5) : number + 1]]
    topic.rest("PUT", "/unload")
    with closing(confluent_kafka.Consumer({"bootstrap.servers": written[0].address_of("kafka"), "group.id": "g"})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic.name, 0, number)])
        assert [int(record.value()) for record in consumer.consume(35, TIMEOUT_S)] == list(range(number, number + 35))


def test_skips_peeks_and_backlogs_are_exact(topic):
    topic.rest("PUT", "/subscription/admin", position(topic, 10))
    assert backlog(topic, "admin") == COUNT - 10
    cold(topic, "POST", "/subscription/admin/skip/150")
    assert backlog(topic, "admin") == COUNT - 160
    assert cold(topic, "GET", "/subscription/admin/position/41") == 200
    assert cold(topic, "GET", "/examinemessage?initialPosition=earliest&messagePosition=78") == 77
    topic.rest("PUT", "/unload")
    assert any(
        line.startswith("pulsar_subscription_back_log{") and '"admin"' in line and float(line.split()[-1]) == COUNT - 160
        for line in get_text(f"{topic.http}/metrics").splitlines()
    )


def test_only_unacknowledged_messages_return(topic):
    def consume(count, keeps):
        with topic.client() as client:
            consumer = client.subscribe(
                topic.name, "shared", pulsar.ConsumerType.Shared, initial_position=pulsar.InitialPosition.Earliest
            )
            messages = [consumer.receive(WAIT_MS) for _ in range(count)]
            for message in messages:
                if int(message.data()) not in keeps:
                    consumer.acknowledge(message)
            wait_until(lambda: topic.rest("GET", "/stats")["subscriptions"]["shared"]["msgBacklog"] == len(keeps), "acks arrive")
        assert backlog(topic, "shared") == len(keeps)
        return [int(message.data()) for message in messages]

    kept = [5, 64, 127, 200]
    assert consume(COUNT, kept) == list(range(COUNT))
    assert consume(len(kept), []) == kept


def test_a_compacted_view_is_acknowledged_message_by_message(topic):
    topic.rest("PUT", "/compaction")
    wait_until(lambda: topic.rest("GET", "/compaction")["status"] == "SUCCESS", "the compaction ends")
    topic.rest("PUT", "/unload")
    with topic.client() as client:
        consumer = client.subscribe(topic.name, "view", is_read_compacted=True, initial_position=pulsar.InitialPosition.Earliest)
        messages = [consumer.receive(WAIT_MS) for _ in range(6)]
        assert [int(message.data()) for message in messages] == [49, 99, 149, 199, 249, COUNT - 1]
        for message in messages:
            consumer.acknowledge(message)
        wait_until(lambda: topic.rest("GET", "/stats")["subscriptions"]["view"]["msgBacklog"] == 0, "nothing is left")


def test_a_missing_archive_is_an_error_that_does_not_stop_publishing(written, topic):
    server = written[0]
    server.stop()
    nodes = {node: node.read_bytes() for node in server.root.rglob(NODES)}
    for node in nodes:
        node.unlink()
    server.start()
    topic.publish(1)
    status, text = request(topic.http, "GET", f"/admin/v2/persistent/public/default/{topic.name}/internalStats")
    assert status >= 500 and "GM-4011" in text, text
    for node, content in nodes.items():
        node.write_bytes(content)
    assert topic.read() == list(range(COUNT + 1))


def long_backlog(server, name):
    """Returns a topic whose subscription starts in a page, and the size of that backlog."""
    topic = History(server.url, server.http, name)
    topic.publish(170)
    topic.rest("PUT", "/subscription/s", position(topic, 40))
    return topic, topic.rest("GET", "/stats")["backlogSize"]


def test_a_size_quota_refuses_the_first_producer_after_a_load(written):
    topic, size = long_backlog(written[0], "full")
    topic.rest("POST", "/backlogQuota", {"limitSize": size - 1, "policy": "producer_exception"})
    for _ in range(10):
        topic.rest("PUT", "/unload")
        with topic.client() as client, pytest.raises(pulsar.ProducerBlockedQuotaExceededException):
            client.create_producer(topic.name)


def test_a_size_quota_evicts_in_one_step(written):
    topic, size = long_backlog(written[0], "evicted")
    cold(topic, "POST", "/backlogQuota", {"limitSize": size // 5, "policy": "consumer_backlog_eviction"})
    left = wait_until(lambda: (now := topic.rest("GET", "/stats")["backlogSize"]) < size and now, "the eviction starts")
    assert size // 7 < left <= size // 5


def test_truncated_messages_do_not_return_after_a_crash(written):
    server = written[0]
    topic, _ = long_backlog(server, "truncated")
    cold(topic, "DELETE", "/truncate")
    server.kill()
    server.start()
    topic.publish(1)
    assert topic.read() == [170]


def test_the_oldest_message_can_be_examined_during_trims(written):
    topic, _ = long_backlog(written[0], "examined")
    topic.rest("POST", "/retention", {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
    with ThreadPoolExecutor(1) as pool:
        skips = pool.submit(lambda: [topic.rest("POST", "/subscription/s/skip/1") for _ in range(120)])
        while not skips.done():
            assert topic.rest("GET", "/examinemessage?initialPosition=earliest") <= 160
        skips.result()


def test_paged_ledgers_move_off_drained_bookies(binary, etcd, tmp_path):
    with history_cluster(binary, tmp_path) as cluster:
        topic = History(cluster.url, cluster.http)
        topic.publish(100)
        wait_until(lambda: len(stored(cluster, "ts")) == 3, "there are pages")
        for number in range(3):
            cluster.start_bookie(f"bookie-{number + 3}")
            cluster.geminga("admin", "bookies", "drain", f"bookie-{number}", "--wait", "--http", cluster.http)
            cluster.kill(f"bookie-{number}")
            topic.publish(2)
        topic.offload()
        topic.await_offloaded()
        assert topic.read() == list(range(106))


@pytest.mark.slow(1)
def test_kills_during_paging_and_trimming_lose_nothing_and_leave_nothing(binary, etcd, tmp_path, long, seed):
    rng = random.Random(seed)
    with history_cluster(binary, tmp_path) as cluster:
        call(cluster.http, "DELETE", f"{NAMESPACE}/retention")
        topic, skipped = History(cluster.url, cluster.http), 0
        topic.rest("PUT", "/subscription/keeps")
        topic.offload()
        for _ in range(20 if long else 3):
            topic.publish(rng.randrange(70, 140))
            count = rng.randrange(1, 70)
            topic.rest("POST", f"/subscription/keeps/skip/{count}")
            skipped += count
            time.sleep(rng.random() ** 3 / 2)
            cluster.kill("broker-0")
            cluster.start_broker("broker-0")
        # Each message has a ledger of its own, and they are offloaded one after another.
        topic.await_offloaded(TIMEOUT_S + len(topic.ids) / 10)
        wait_until(lambda: not stored(cluster, "ts") and not stored(cluster, "dar"), "all pages are archived")
        assert topic.read() == list(range(skipped, len(topic.ids)))
        assert sum(stored(cluster, "t")) < 8000
        fsck(cluster)
        topic.rest("DELETE", "?force=true")
        wait_until(lambda: not stored(cluster, "dar"), "the archive is swept")
        fsck(cluster)
