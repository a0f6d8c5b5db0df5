"""The state that survives a kill and a bundle move."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from benchmarks.rocketmq_admin import GemingaAdmin
from harness.cluster import Cluster
from harness.names import payloads, unique
from harness.server import Server

from .clients import Client, Refused, bodies
from .servers import Target, cluster_admin


def assert_state_survives(target: Target, event: Callable[[], None]) -> None:
    jobs, timers, orders = (target.admin.topic(unique("topic"), kind, queues=2) for kind in ("NORMAL", "DELAY", "TRANSACTION"))
    for topic in (jobs, timers, orders):
        target.admin.group("group", topic)
    with Client(target.addresses[0]) as client:
        halves = {name: client.send_half(orders, name) for name in (b"before", b"after", b"checked", b"rolled back")}
        client.end(orders, halves[b"before"])
        client.end(orders, halves[b"rolled back"], "ROLLBACK")
        for payload in payloads(24):
            client.send(jobs, payload)
        consumer = client.consumer(jobs, "group")
        acknowledged_later, failed, *done = consumer.receive(24)
        consumer.hide(failed, 0.1)
        consumer.ack(*done)
        recalled_later = client.send_delayed(timers, b"recalled later", 600)
        client.recall(timers, client.send_delayed(timers, b"recalled", 3))
        due = time.time() + 3
        client.send_delayed(timers, b"kept", 3.01)
        event()
    with Client(target.addresses[-1]) as client:
        consumer = client.consumer(jobs, "group")
        consumer.ack(acknowledged_later)
        (again,) = consumer.consume(1) + consumer.poll()
        assert (again.body, again.system_properties.delivery_attempt) == (failed.body, 2)

        client.end(orders, halves[b"after"])
        for name in (b"before", b"rolled back"):
            with suppress(Refused):
                client.end(orders, halves[name])
        client.end(orders, next(client.check_backs(orders)))
        consumer = client.consumer(orders, "group")
        assert sorted(bodies(consumer.consume(3) + consumer.poll())) == [b"after", b"before", b"checked"]

        client.recall(timers, recalled_later)
        consumer = client.consumer(timers, "group")
        assert bodies(consumer.consume(1)) == [b"kept"] and time.time() >= due and not consumer.poll()


def test_a_kill(server: Server) -> None:
    assert_state_survives(Target([server.address], GemingaAdmin(server.rest)), server.restart)


def test_a_move(cluster: Cluster) -> None:
    assert_state_survives(Target(cluster.addresses, cluster_admin(cluster)), cluster.swap_bundles)


def test_no_request_fails_while_bundles_move(cluster: Cluster) -> None:
    admin = cluster_admin(cluster)
    fifo, orders = (admin.topic(unique("topic"), kind, queues=2) for kind in ("FIFO", "TRANSACTION"))
    with Client(cluster.addresses[0]) as client, Client(cluster.addresses[1]) as other, ThreadPoolExecutor(1) as pool:
        consumer, audit = other.consumer(fifo, "group"), other.consumer(orders, admin.group("audit", orders))
        check_backs = client.check_backs(orders)
        sent: list[bytes] = []
        for event in (cluster.spread_bundles, cluster.swap_bundles, cluster.split_bundles, cluster.swap_bundles):
            moving = pool.submit(event)
            while not moving.done():
                sent += payloads(1, len(sent))
                client.send(fifo, sent[-1], message_group="account")
                other.end(orders, client.send_half(orders, sent[-1]))
                # A move may repeat the previous message.
                while (received := bodies(consumer.consume(1))) != sent[-1:]:
                    assert received == sent[-2:-1]
            moving.result()
        client.send_half(orders, b"checked")
        client.end(orders, next(check for check in check_backs if check.message.body == b"checked"))
        assert sorted(bodies(audit.consume(len(sent) + 1) + audit.poll())) == sorted([*sent, b"checked"])
