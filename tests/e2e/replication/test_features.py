"""Replication between standalone servers. With `--pulsar`, one of them is Apache Pulsar."""

import random
import shutil
import time
import urllib.request

import pulsar
import pytest
from pulsar.schema import Integer, JsonSchema, Record, String

from clients import wire
from e2e.kafka.clients import Kafka, sasl_plain
from e2e.kafka.clients import Record as KafkaRecord
from e2e.topics.context import expect
from harness.presets import tls_only
from harness.rest import Admin
from harness.security import token, write_files
from harness.server import Server

from .sites import TIMEOUT_S, Site, World, await_partitions, receive, wait_until
from .tls_proxy import tls_proxy

pytestmark = pytest.mark.slow(2)


def numbers(first: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, end)]


def test_formats(world: World) -> None:
    """Batches, compression, chunks, keys and properties arrive unchanged, and nothing comes back."""
    east, west = world.pair()
    large = random.Random(1).randbytes(11 << 20)
    for source, target in ((east, west), (west, east)):
        topic = world.topic(source, f"from-{source.name}")
        for codec in (pulsar.CompressionType.NONE, pulsar.CompressionType.LZ4, pulsar.CompressionType.ZSTD):
            producer = source.client.create_producer(topic, batching_enabled=True, compression_type=codec)
            for payload in numbers(0, 50):
                producer.send_async(payload, lambda *_: None, partition_key="k", properties={"a": "b"}, event_timestamp=7)
            producer.flush()
        source.client.create_producer(topic, chunking_enabled=True).send(large)
        source.publish(topic, [b"local"], disable_replication=True)
        source.publish(topic, [b"addressed"], replication_clusters=[target.name])
        source.await_replicated(topic, target)
        target.await_replicated(topic, source)
        first = receive(target.subscribe(topic))
        expect((first.partition_key(), first.properties()["a"], first.event_timestamp()), ("k", "b", 7), "metadata")
        expect(target.contents(topic), [*numbers(0, 50) * 3, large, b"addressed"], "the copies")
        expect(source.contents(topic), [*numbers(0, 50) * 3, large, b"local", b"addressed"], "the originals")


def test_partitions(world: World) -> None:
    """Topics and partitions follow without auto-creation and without a client."""
    east, west = world.pair()
    for site in (east, west):
        world.set_policy(site, "autoTopicCreation", {"allowAutoTopicCreation": False})
    for source, target in ((east, west), (west, east)):
        topic = f"{world.namespace}/from-{source.name}"
        for method, count in (("PUT", 2), ("POST", 3)):
            source.admin(method, f"persistent/{topic}/partitions", count)
            await_partitions(target, topic, count)
        for name in (f"{topic}-partition-2", world.topic(source, f"plain-{source.name}")):
            source.publish(name, [b"x"])
            source.await_replicated(name, target)
            expect(target.contents(name), [b"x"], name)


def test_schemas(world: World) -> None:
    """The clusters number the same two schemas differently."""
    sites = east, west = world.pair()
    records = [type("Order", (Record,), fields) for fields in ({"id": Integer()}, {"id": Integer(), "note": String()})]
    for site in sites:
        site.admin("PUT", f"namespaces/{world.namespace}/schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE")
        world.set_policy(site, "schemaValidationEnforced", True)
    west.link.cut()
    topic = world.topic(east)
    producers = [site.client.create_producer(topic, schema=JsonSchema(it)) for site, it in zip(sites, records, strict=True)]
    west.link.restore()
    for index, producer in enumerate(producers):
        producer.send(records[index](id=index))
    for index, site in enumerate(sites):
        consumer = site.subscribe(topic, schema=JsonSchema(records[1]))
        versions = {it.value().id: it._message.int_schema_version() for it in (receive(consumer), receive(consumer))}
        expect(versions, {index: 0, 1 - index: 1}, f"schema versions in {site.name}")
        expect("note" in site.admin("GET", f"schemas/{topic}/schema/1")["data"], index == 0, "the copied schema")


def await_consumed(site: Site, topic: str) -> None:
    """Waits until the subscription `s` has no message left. Pulsar's backlog also counts its markers."""

    def is_consumed() -> bool:
        report = site.admin("POST", f"persistent/{topic}/subscription/s/analyzeBacklog")
        return bool(report["messages"] == 0)

    wait_until(is_consumed, f"the subscription has followed to {site.name}")


def fail_over(topic: str, source: Site, *targets: Site) -> None:
    consumer = source.subscribe(topic, consumer_type=pulsar.ConsumerType.Shared, replicate_subscription_state_enabled=True)
    for site in (source, *targets):
        site.publish(topic, numbers(0, 10))
    for _ in range(10 + 10 * len(targets)):
        consumer.acknowledge(receive(consumer))
    for target in targets:
        await_consumed(target, topic)
    source.publish(topic, [b"unacknowledged", b"acknowledged"])
    receive(consumer)
    consumer.acknowledge(receive(consumer))
    # Leave time for a snapshot, which must not move the subscription past the gap.
    time.sleep(1.5)
    for target in targets:
        expect(receive(target.subscribe(topic)).data(), b"unacknowledged", f"the first message in {target.name}")
        status = target.admin("GET", f"persistent/{topic}/subscription/s/replicatedSubscriptionStatus")
        expect(status, {f"persistent://{topic}": True}, "the status")


def test_subscriptions(world: World) -> None:
    east, west = world.pair()
    fail_over(world.topic(east, "eastern"), east, west)
    fail_over(world.topic(west, "western"), west, east)


def subscription_of(site: Site, topic: str) -> dict[str, int]:
    exists = site.status("GET", f"persistent/{topic}/stats") == 200
    return site.stats(topic)["subscriptions"].get("s", {}) if exists else {}


@pytest.mark.only_geminga
def test_idle_subscriptions(world: World) -> None:
    """Without any consumer, a replicated subscription reaches the other cluster and new partitions."""
    east, west = world.pair()
    topic = f"{world.namespace}/t"
    for site in east, west:
        site.status("PUT", f"persistent/{topic}/partitions", 2)
    west.admin("PUT", f"persistent/{topic}-partition-0/subscription/s")
    east.admin("PUT", f"persistent/{topic}/subscription/s?replicated=true")
    east.admin("POST", f"persistent/{topic}/partitions", 3)
    partitions = [f"{topic}-partition-{index}" for index in range(3)]
    wait_until(lambda: all(subscription_of(west, it).get("replicated") for it in partitions), "all partitions follow")


@pytest.mark.only_geminga
def test_seek_after_failback(world: World) -> None:
    east, west = world.pair()
    topic = world.topic(west)
    consumer = west.subscribe(topic, replicate_subscription_state_enabled=True)
    east.publish(topic, numbers(0, 10))
    for _ in range(10):
        consumer.acknowledge(receive(consumer))
    consumer.close()
    wait_until(lambda: subscription_of(east, topic).get("msgBacklog") == 0, "the subscription follows")
    east.admin("POST", f"persistent/{topic}/subscription/s/resetcursor/1")
    east.admin("PUT", f"persistent/{topic}/unload")
    # This copy travels on a new connection, after any repeated position.
    west.publish(topic, [b"later"])
    west.await_replicated(topic, east)
    assert subscription_of(east, topic)["msgBacklog"] == 11


def test_repeated_copies(world: World) -> None:
    """A replicator that starts over creates no duplicates, even if the receiver has crashed in between."""
    east, west = world.pair()
    topic = world.topic(east)
    east.publish(topic, numbers(0, 10))
    east.publish(topic, numbers(10, 20))
    east.await_replicated(topic, west)
    if west.crash:
        west.crash()
    east.admin("POST", f"persistent/{topic}/subscription/pulsar.repl.{west.name}/resetcursor/1")
    east.await_replicated(topic, west)
    expect(east.replicator(topic, west)["msgOutCount"], 40, "messages sent")
    expect(west.contents(topic), numbers(0, 20), "the copies")


@pytest.mark.only_geminga
def test_a_rebuilt_cluster_is_not_deduplicated(world: World) -> None:
    west, topic = world.standalone("west"), "public/default/t"
    west.admin("POST", "namespaces/public/default/deduplication", True)
    west.subscribe(topic).close()
    for first in 0, 3:
        server = world.server("east")
        east = world.site([server.url], server.rest, server.kill)
        east.admin("PUT", "clusters/west", {"brokerServiceUrl": west.url})
        east.admin("POST", "tenants/public", {"allowedClusters": ["east", "west"]})
        east.admin("POST", "namespaces/public/default/replication", ["east", "west"])
        east.publish(topic, numbers(first, first + 3))
        east.await_replicated(topic, west)
        server.kill()
        shutil.rmtree(world.directory / "east")
    expect(west.contents(topic), numbers(0, 6), "the copies")


@pytest.mark.only_geminga
def test_a_topic_that_pulsar_has_created_again_is_not_deduplicated(world: World) -> None:
    """Its positions start again, and it sends no incarnation."""
    west, topic = world.standalone("west"), "public/default/t"
    west.admin("POST", "namespaces/public/default/deduplication", True)
    west.subscribe(topic).close()
    for copies in [("9:5", 100)], [("9:5", 100), ("1:0", 200), ("1:0", 200), ("1:1", 150)], [("1:0", 200), ("1:1", 150)]:
        with wire.Raw("127.0.0.1", int(west.url.rsplit(":", 1)[1])) as raw:
            expect(str(raw.producer(f"persistent://{topic}", name="pulsar.repl.east-->west")), "PRODUCER_SUCCESS", "the answer")
            for number, (position, publish_ms) in enumerate(copies):
                source = wire.message((1, "__MSG_PROP_REPL_SOURCE_POSITION"), (2, position))
                metadata = wire.message((1, "app"), (2, number), (3, publish_ms), (4, source), (5, "east"))
                expect(str(raw.ask(wire.send(1, number, metadata, position.encode()))), "SEND_RECEIPT", "the answer")
        west.admin("PUT", f"persistent/{topic}/unload")
    expect(west.contents(topic), [b"9:5", b"1:0", b"1:1"], "the copies")


def test_non_persistent_topics(world: World) -> None:
    sites = east, west = world.pair()
    path = f"non-persistent/{world.namespace}/t"
    topic = path.replace("/", "://", 1)
    consumers = [site.subscribe(topic) for site in sites]
    for source, target, payloads in (east, west, numbers(0, 20)), (west, east, numbers(20, 40)):
        source.publish(topic, [])

        def is_connected(source: Site = source, target: Site = target) -> bool:
            return bool(source.admin("GET", f"{path}/stats")["replication"].get(target.name, {}).get("outboundConnection"))

        wait_until(is_connected, "the replicator is connected", timeout=30)
        source.publish(topic, payloads)
        for consumer in consumers:
            expect([receive(consumer).data() for _ in payloads], payloads, "the messages")
    expect(list(east.admin("GET", f"{path}/stats")["subscriptions"]), ["s"], "the subscriptions")


@pytest.mark.only_geminga
def test_a_proxy_that_ends_tls(world: World) -> None:
    """Like Pulsar's proxy, a server on the loopback names a plain URL and asks for the service URL to be used."""
    east, west = world.pair()
    write_files(world.directory)
    with tls_proxy(world.directory, west.url) as url:
        record = {"brokerServiceUrlTls": url, "brokerClientTrustCertsFilePath": str(world.directory / "ca.pem")}
        east.admin("POST", f"clusters/{west.name}", record)
        topic = world.topic(east)
        east.publish(topic, [b"x"])
        expect(west.subscribe(topic).receive(30_000).data(), b"x", "the copy")


def test_transactions(world: World) -> None:
    """Only committed messages are copied. The Python client has no transactions, so this case writes frames."""
    east, west = world.pair()
    topic = world.topic(east)
    new_txn, add_partition, end_txn, commit, abort = 50, 52, 56, 0, 1
    with wire.Raw("127.0.0.1", int(east.url.rsplit(":", 1)[1])) as raw:
        raw.producer(f"persistent://{topic}")
        for sequence, action in enumerate((abort, commit, abort)):
            opened = raw.ask(wire.command(new_txn, (1, raw.request()), (2, 600_000), (3, 0)), TIMEOUT_S)
            least, most = opened.get(2, 0), opened.get(3, 0)
            ids = (1, raw.request()), (2, least), (3, most)
            raw.ask(wire.command(add_partition, *ids, (4, f"persistent://{topic}")), TIMEOUT_S)
            raw.publish(b"%d" % sequence, sequence, fields=[(4, least), (5, most)])
            east.await_cause(topic, "open_transaction")
            raw.ask(wire.command(end_txn, *ids, (4, action)), TIMEOUT_S)
    east.await_replicated(topic, west)
    expect(west.contents(topic), [b"1"], "the copies")


@pytest.mark.only_geminga
def test_three_clusters(world: World) -> None:
    sites = a, b, c = [world.standalone(name) for name in "abc"]
    world.join(*sites)
    fail_over(world.topic(a), a, b, c)
    topic = world.topic(a, "limited")
    a.publish(topic, [b"only c"], replication_clusters=["c"])
    a.await_replicated(topic, c)
    a.admin("POST", f"persistent/{topic}/replication", ["a", "b"])
    a.publish(topic, [b"only b"])
    for source, target in ((a, b), (b, c), (c, b)):
        source.await_replicated(topic, target)
    expect((b.contents(topic), c.contents(topic)), ([b"only b"], [b"only c"]), "the copies")
    cursors = f"persistent/{topic}/internalStats"
    wait_until(lambda: list(a.admin("GET", cursors)["cursors"]) == ["pulsar.repl.b"], "the cursor of c is deleted")


@pytest.mark.only_geminga
def test_backlog(world: World) -> None:
    """A cut link builds a visible backlog, which is sent after a restart although no client loads the topic."""
    server = world.server("east")
    east, west = world.site([server.url], Admin(server.http), server.kill), world.standalone("west")
    world.join(east, west)
    world.set_policy(west, "replication", ["west"])
    west.link.cut()
    topic = world.topic(east)
    east.publish(topic, numbers(0, 20))
    east.await_cause(topic, "replication_unreachable")
    stats = east.replicator(topic, west)
    expect((stats["connected"], stats["replicationBacklog"], east.stats(topic)["subscriptions"]), (False, 20, {}), "stats")
    with urllib.request.urlopen(f"{server.http}/metrics") as page:
        [line] = [line for line in page.read().decode().splitlines() if line.startswith("pulsar_replication_backlog{")]
    assert 'remote_cluster="west"' in line and float(line.split()[1]) == 20, line
    east.admin("POST", f"namespaces/{world.namespace}/clearBacklog")
    expect(east.status("DELETE", f"persistent/{topic}/subscription/pulsar.repl.west?force=true"), 405, "deleting the cursor")
    expect(east.status("DELETE", f"persistent/{topic}"), 412, "deleting the topic")
    server.stop(60)
    west.link.restore()
    server.start(60)
    consumer = west.subscribe(topic)
    expect([receive(consumer).data() for _ in range(20)], numbers(0, 20), "the copies")


@pytest.mark.only_geminga
def test_quotas(world: World) -> None:
    """Two clusters that have both exceeded their backlog quotas still accept each other's copies."""
    sites = east, west = world.pair()
    for site in sites:
        site.link.cut()
    for site in sites:
        topic = world.topic(site)
        site.publish(topic, [bytes(5000)] * 3)
        world.set_policy(site, "backlogQuota", {"limitSize": 10_000, "policy": "producer_exception"})
        wait_until(lambda site=site, topic=topic: site.stats(topic).get("publishWaitReason"), "the quota is exceeded")
    for site in sites:
        site.link.restore()
    east.await_replicated(topic, west)
    west.await_replicated(topic, east)
    expect([site.stats(topic)["msgInCounter"] for site in sites], [6, 6], "messages stored")


@pytest.mark.only_geminga
def test_stalls(world: World) -> None:
    """Each obstacle is named, and nothing is lost or reordered once it is removed."""
    east, west = world.pair()
    world.set_policy(west, "replication", [west.name])
    path = f"persistent/{world.namespace}/t"
    west.admin("PUT", f"{path}/partitions", 2)
    topic, payloads = world.topic(east), [b"small", bytes(5000), *numbers(0, 20)]
    east.publish(topic, payloads)
    east.await_cause(topic, "replication_partitions")
    west.link.cut()
    east.await_cause(topic, "replication_unreachable")
    west.admin("DELETE", f"{path}/partitions")
    world.topic(west)
    west.admin("POST", f"{path}/maxMessageSize", 1000)
    west.link.restore()
    east.await_cause(topic, "replication_refused")
    west.link.cut()
    east.await_cause(topic, "replication_unreachable")
    world.set_policy(east, "replicatorDispatchRate", {"dispatchThrottlingRateInMsg": 1, "ratePeriodInSecond": 60})
    west.admin("DELETE", f"{path}/maxMessageSize")
    west.link.restore()
    east.await_cause(topic, "replication_throttled")
    east.admin("POST", f"{path}/replicatorDispatchRate", {"dispatchThrottlingRateInMsg": -1})
    east.await_replicated(topic, west)
    expect(west.contents(topic), payloads, "the copies")
    east.admin("POST", f"clusters/{west.name}", {"brokerServiceUrl": east.url})
    wait_until(lambda: "both clusters are called" in east.replicator(topic, west).get("waitReason", ""), "a loop is refused")


@pytest.mark.only_geminga
def test_forged_copies(world: World) -> None:
    """An ordinary producer can send neither a marker nor a source position."""
    site = world.standalone("east")
    position = wire.message((1, "__MSG_PROP_REPL_SOURCE_POSITION"), (2, "99:99"))
    with wire.Raw("127.0.0.1", int(site.url.rsplit(":", 1)[1])) as raw:
        raw.producer("persistent://public/default/t")
        for extra in ([(20, 13)], [(4, position), (5, "west")]):
            expect(str(raw.publish(extra=extra)), "SEND_ERROR(NotAllowedError)", "the answer")


@pytest.mark.only_geminga
def test_there_is_room_for_the_metadata_that_pulsars_replicator_adds_to_a_full_chunk(world: World) -> None:
    """That replicator is a Java client, which drops a message above the announced limit."""
    site, limit = world.standalone("east"), 5 << 20
    position = wire.message((1, "__MSG_PROP_REPL_SOURCE_POSITION"), (2, f"{wire.MAX_U64}:{wire.MAX_U64}"))
    added = wire.message((4, position), (5, "w" * 255))
    with wire.Raw("127.0.0.1", int(site.url.rsplit(":", 1)[1]), handshake=False) as raw:
        announced = raw.ask(wire.command("CONNECT", (1, "Pulsar-Java-v4.0.8"), (4, 21))).get(3)
        assert announced >= limit + len(added)
        raw.producer("persistent://public/default/t")
        raw.write(wire.send(1, 0, wire.metadata(), bytes(announced), checksum="none"))
        expect(str(raw.answer(TIMEOUT_S)), "SEND_RECEIPT", "the answer")


def secure_site(world: World) -> Site:
    server = world.stack.enter_context(tls_only(world.binary, world.directory, 'broker = { replication_name = "west" }'))
    ca, login = str(world.directory / "ca.pem"), pulsar.AuthenticationToken(token("admin"))
    return world.site([server.url], server.rest, server.kill, authentication=login, tls_trust_certs_file_path=ca)


@pytest.mark.only_geminga
def test_security(world: World) -> None:
    east, west, files = world.standalone("east"), secure_site(world), world.directory

    def register(method: str, plugin: str, parameters: str, ca: str = "ca.pem") -> None:
        record = {
            "brokerServiceUrlTls": west.url,
            "serviceUrlTls": west.admin.url,
            "brokerClientTrustCertsFilePath": str(files / ca),
            "authenticationPlugin": f"org.apache.pulsar.client.impl.auth.{plugin}",
            "authenticationParameters": parameters,
        }
        east.admin(method, "clusters/west", record)

    register("PUT", "AuthenticationToken", f"token:{token('replicator')}", ca="app.pem")
    world.join(east, west)
    west.admin("POST", f"namespaces/{world.namespace}/permissions/app", ["produce", "consume"])
    topic = world.topic(east)
    east.publish(topic, [b"x"])
    wait_until(lambda: "TLS handshake" in east.replicator(topic, west)["waitReason"], "the certificate is refused")
    register("POST", "AuthenticationToken", f"file://{files}/app.token")
    east.await_cause(topic, "replication_unauthorized")
    (files / "app.token").write_text(token("replicator"))
    east.await_replicated(topic, west)
    expect(west.contents(topic), [b"x"], "the copies")
    east.admin("PUT", f"persistent/{topic}s/partitions", 2)
    await_partitions(west, f"{topic}s", 2)
    west.admin("POST", f"tenants/{world.tenant}", {"allowedClusters": ["east", "west"], "adminRoles": ["app"]})
    east.await_cause(topic, "replication_unauthorized")
    register("POST", "AuthenticationTls", f"tlsCertFile:{files}/app.pem,tlsKeyFile:{files}/app.key")
    east.admin("POST", f"persistent/{topic}s/partitions", 3)
    await_partitions(west, f"{topic}s", 3)
    logs = "".join(log.read_text() for log in files.glob("*.log"))
    assert "GM-2031" in logs and token("replicator") not in logs and token("app") not in logs


def kafka_pair(world: World) -> tuple[Server, Site, Site]:
    """The first cluster has a Kafka port."""
    (config := world.directory / "east.toml").write_text('[standalone.broker]\nreplication_name = "east"\n')
    server = world.stack.enter_context(Server(world.binary, world.directory / "east", config, ports=["pulsar", "kafka", "http"]))
    east, west = world.site([server.url], server.rest, server.restart), world.standalone("west")
    world.join(east, west)
    return server, east, west


@pytest.mark.only_geminga
def test_the_replica_of_a_kafka_topic_has_its_retention(world: World) -> None:
    server, east, west = kafka_pair(world)
    west.admin("DELETE", f"namespaces/{world.namespace}/retention")
    topic, plain = world.topic(east), world.topic(east, "plain")
    east.publish(plain, [b"x"])
    with Kafka(server.address_of("kafka"), **sasl_plain(world.namespace)) as kafka:
        kafka.write("t", [KafkaRecord(None, b"x")])
    for name in topic, plain:
        east.await_replicated(name, west)

    def minutes(name: str) -> int:
        return int(west.admin("GET", f"persistent/{name}/retention?applied=true")["retentionTimeInMinutes"])

    expect((minutes(topic), minutes(plain)), (7 * 24 * 60, 0), "the retention")
    assert west.crash
    west.crash()
    west.admin("POST", f"persistent/{topic}/trim")
    expect(west.contents(topic), [b"x"], "the copies")
    world.set_policy(west, "retention", {"retentionTimeInMinutes": 60, "retentionSizeInMB": -1})
    expect(minutes(topic), 60, "the namespace's retention")


@pytest.mark.only_geminga
def test_key_shared_keeps_the_order_of_keys_in_copied_kafka_batches(world: World) -> None:
    server, east, west = kafka_pair(world)
    topic = world.topic(east)
    world.topic(west)
    received: dict[str, list[int]] = {name: [] for name in "abc"}
    for name, found in received.items():
        listener = lambda _, message, found=found: found.append(int(message.data()))  # noqa: E731
        west.subscribe(topic, consumer_type=pulsar.ConsumerType.KeyShared, consumer_name=name, message_listener=listener)
    with Kafka(server.address_of("kafka"), **sasl_plain(world.namespace)) as kafka:
        records = [KafkaRecord(b"key-%d" % (number % 50), b"%d" % number) for number in range(500)]
        kafka.write("t", records[:400], batch_num_messages=7)
        kafka.write("t", records[400:], batch_num_messages=1)
    wait_until(lambda: sum(map(len, received.values())) == 500, "all records have arrived")
    assert sorted(received.values()) == [[], [], list(range(500))]


@pytest.mark.only_geminga
def test_a_dead_letter_is_redriven_only_in_its_cluster(world: World) -> None:
    east, west = world.pair()
    topic, dead_letters = world.topic(east), world.topic(east, "t-billing-DLQ")
    for site in (east, west):
        for name, subscription in ((topic, "billing"), (dead_letters, "inspect")):
            site.subscribe(name, subscription).close()
    east.publish(dead_letters, [b"failed"], properties={"REAL_TOPIC": f"persistent://{topic}"})
    east.await_replicated(dead_letters, west)
    answers = [site.admin("POST", f"persistent/{dead_letters}/subscription/redrive/redrive", {}) for site in (east, west)]
    assert [(len(it["redriven"]), len(it["skipped"])) for it in answers] == [(1, 0), (0, 1)]
    east.publish(topic, [b"later"])
    assert [receive(site.subscribe(topic, "billing")).data() for site in (east, west)] == [b"failed", b"later"]
