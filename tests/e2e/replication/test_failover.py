"""After a failover, a replicated subscription continues at its first unacknowledged message."""

from datetime import timedelta

import pulsar
import pytest

from .sites import Site, World, receive, wait_until

pytestmark = pytest.mark.only_geminga


def subscribe(site: Site, topic: str) -> pulsar.Consumer:
    return site.subscribe(topic, consumer_type=pulsar.ConsumerType.Shared, replicate_subscription_state_enabled=True)


def consume(site: Site, topic: str, count: int) -> None:
    consumer = subscribe(site, topic)
    for _ in range(count):
        consumer.acknowledge(receive(consumer))
    consumer.close()


def burst(site: Site, topic: str, count: int, *targets: Site) -> None:
    producer = site.client.create_producer(topic)
    for number in range(count):
        producer.send_async(f"{site.name}{number}".encode(), lambda *_: None)
    producer.flush()
    for target in targets:
        site.await_replicated(topic, target)


def expect_next(site: Site, topic: str, backlog: int, payload: bytes) -> None:
    wait_until(lambda: site.stats(topic)["subscriptions"].get("s", {}).get("msgBacklog") == backlog, "it follows", timeout=30)
    consumer = subscribe(site, topic)
    assert receive(consumer).data() == payload
    consumer.close()


def start(world: World, names: str) -> list[Site]:
    sites = [world.standalone(name) for name in names]
    world.join(*sites)
    return sites


def test_half_of_a_burst_from_any_cluster(world: World) -> None:
    sites = a, b, c = start(world, "abc")
    for source in sites:
        topic = world.topic(a, source.name)
        subscribe(a, topic).close()
        burst(source, topic, 10, *(site for site in sites if site is not source))
        consume(a, topic, 5)
        for site in b, c:
            expect_next(site, topic, 5, f"{source.name}5".encode())


def test_a_backlog_after_a_reload_and_back(world: World) -> None:
    a, b = start(world, "ab")
    topic = world.topic(a)
    subscribe(a, topic).close()
    burst(b, topic, 400, a)
    burst(a, topic, 400, b)
    for site in a, b:
        site.admin("PUT", f"persistent/{topic}/unload")
    consume(a, topic, 700)
    expect_next(b, topic, 100, b"a300")
    consume(b, topic, 1)
    expect_next(a, topic, 99, b"a301")


def test_a_delayed_message_from_before_the_replication_is_not_passed(world: World) -> None:
    a, b = start(world, "ab")
    world.set_policy(a, "replication", [a.name])
    topic = world.topic(a)
    subscribe(a, topic).close()
    a.publish(topic, [b"delayed"], deliver_after=timedelta(hours=1))
    world.topic(b)
    subscribe(b, topic).close()
    burst(b, topic, 2, a)
    world.set_policy(a, "replication", [a.name, b.name])
    wait_until(lambda: a.replicator(topic, b), "the replication has begun")
    burst(a, topic, 10, b)
    consume(b, topic, 7)
    wait_until(lambda: a.stats(topic)["subscriptions"]["s"]["msgBacklog"] <= 6, "it follows", timeout=30)
    consume(b, topic, 5)
    wait_until(lambda: a.stats(topic)["subscriptions"]["s"]["msgBacklog"] <= 1, "it follows", timeout=30)
    world.set_policy(a, "delayedDelivery", {"active": False, "tickTime": 1000})
    a.publish(topic, [b"last"])
    assert receive(subscribe(a, topic)).data() == b"delayed"


def test_a_prepared_replicator_copies_the_backlog_and_ends_with_the_policy(world: World) -> None:
    a, b = start(world, "ab")
    world.set_policy(a, "replication", [a.name])
    topic = world.topic(a)
    subscribe(a, topic).close()
    burst(a, topic, 10)
    path = f"persistent/{topic}/subscription/pulsar.repl"
    assert a.status("PUT", f"{path}.unknown") != 200
    a.admin("PUT", f"{path}.{b.name}", {"ledgerId": -1, "entryId": -1})
    a.admin("PUT", f"persistent/{topic}/unload")
    world.set_policy(a, "replication", [a.name, b.name])
    a.await_replicated(topic, b)
    consume(b, topic, 4)
    expect_next(a, topic, 6, b"a4")
    world.set_policy(a, "replication", [a.name])
    wait_until(lambda: list(a.admin("GET", f"persistent/{topic}/internalStats")["cursors"]) == ["s"], "the cursor is deleted")


def test_another_order_skips_nothing(world: World) -> None:
    a, b = start(world, "ab")
    topic = world.topic(a)
    subscribe(a, topic).close()
    burst(a, topic, 2, b)
    a.link.cut()
    burst(b, topic, 3)
    burst(a, topic, 4, b)
    a.link.restore()
    b.await_replicated(topic, a)
    consume(a, topic, 7)
    expect_next(b, topic, 6, b"b1")
