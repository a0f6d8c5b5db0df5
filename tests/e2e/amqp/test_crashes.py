"""What survives restarts, bundle moves and kills."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from pika import spec

from harness.cluster import BROKERS, Cluster
from harness.names import payloads
from harness.server import Server
from harness.waiting import wait_until

from . import kill_scenario, wire
from .clients import Amqp

pytestmark = pytest.mark.slow(1)


def test_durable_state_survives_a_kill(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        exchange, dead = channel.exchange("topic"), channel.queue()
        queue, deleted, exclusive = (
            channel.bound(exchange, "a.*", x_max_priority=2),
            channel.queue(),
            channel.queue(exclusive=True),
        )
        channel.queue_delete(deleted)
        channel.publish(queue, b"purged")
        channel.queue_purge(queue)
        channel.publish(queue, *payloads(25, 2))
        channel.publish(queue, b"0", priority=2)
        channel.get(queue)
        channel.publish(channel.queue(x_message_ttl=1000, x_dead_letter_exchange="", x_dead_letter_routing_key=dead), b"x")
        server.restart()
        channel = amqp.channel()
        channel.publish("a.b", b"1", exchange=exchange, priority=1)
        first = channel.get(queue, auto_ack=True)
        assert first.method.redelivered and [first.body, *channel.drain(queue)] == payloads(27)
        assert not channel.exists(deleted)
        wait_until(lambda: not channel.exists(exclusive), "the exclusive queue is deleted")
        wait_until(lambda: channel.depth(dead), "the message of a queue that no client has used again expires")


def test_acknowledgements_survive_a_shutdown(server: Server) -> None:
    with Amqp(server.address) as amqp:
        channel = amqp.channel()
        queue = channel.queue()
        channel.publish(queue, *payloads(30))
        channel.consume(queue)
        for delivery in channel.receive(30)[::2]:
            channel.basic_ack(delivery.tag)
        channel.connection.close()
        server.stop(60)
        server.start()
        channel = amqp.channel()
        assert (channel.depth(queue), channel.drain(queue)) == (15, payloads(30)[1::2])


def test_clients_keep_their_queues_when_bundles_move(cluster: Cluster) -> None:
    with Amqp(*cluster.addresses) as amqp:
        channel, other = amqp.channel(), amqp.channel()
        exchange = channel.exchange("fanout")
        for durable, exclusive in ((True, False), (False, False), (False, True)):
            channel.consume(channel.bound(exchange, durable=durable, exclusive=exclusive, auto_delete=True), auto_ack=True)
        for payload in payloads(2):
            cluster.swap_bundles()
            other.publish("", payload, exchange=exchange)
            for _ in range(3):
                # A move may repeat the previous message.
                assert payload in (channel.receive(1)[0].body for _ in range(2))


def test_an_exclusive_queue_can_be_declared_again_once_its_broker_has_stopped(cluster: Cluster) -> None:
    with Amqp(cluster.address(BROKERS[0], "amqp")) as stopping, Amqp(cluster.address(BROKERS[1], "amqp")) as staying:
        queue = stopping.channel().queue(durable=False, exclusive=True)
        cluster.terminate(BROKERS[0])
        cluster.start_broker(BROKERS[0])
        assert staying.channel().queue_declare(queue, exclusive=True).method.queue == queue


@pytest.mark.needs_bookies
def test_a_publisher_is_blocked_while_the_bookies_stall(cluster: Cluster) -> None:
    with Amqp(*cluster.addresses) as amqp, ThreadPoolExecutor() as pool, wire.Connection(cluster.addresses[0]) as publisher:
        channel, count = amqp.channel(), 3000
        queue = channel.queue()
        publisher.login(capabilities={"connection.blocked": True})
        with cluster.suspended(*cluster.names("bookie")):
            pool.submit(publisher.sendall, wire.message("", queue, bytes(6000)) * count)
            publisher.expect(spec.Connection.Blocked)
        publisher.expect(spec.Connection.Unblocked)
        wait_until(lambda: channel.depth(queue) >= count, "all messages are stored")


@pytest.mark.parametrize("kills", [pytest.param(1, id="one_kill"), pytest.param(10, id="ten_kills", marks=pytest.mark.long)])
def test_moves_and_kills(cluster: Cluster, kills: int) -> None:
    with Amqp(*cluster.addresses) as amqp:
        kill_scenario.run(cluster, amqp, kills)
