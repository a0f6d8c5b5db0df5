"""Publishes with confirms through a fanout exchange while bundles move and brokers are killed.

One queue has two consumers, one passes its messages on as dead letters, and one is read only at the end. Nothing is declared
a second time, and every message is mandatory.
"""

from collections import defaultdict

from pika import frame, spec

from e2e.disruptions import Disruptions, Publisher, Worker
from harness.cluster import Cluster
from harness.names import unique

from . import wire
from .clients import Amqp

WINDOW = 32


class Sender(Publisher):
    def __init__(self, exchange: str) -> None:
        super().__init__()
        self.exchange, self.key = exchange, unique("sender")
        self.unconfirmed: set[int] = set()
        self.repeated: set[int] = set()

    def serve(self, address: str) -> None:
        with wire.Connection(address) as connection:
            connection.login()
            connection.call(spec.Confirm.Select())
            self.repeated |= self.unconfirmed
            waiting, last_tag, by_tag = sorted(self.unconfirmed), 0, {}
            while not self.stopping.is_set():
                while self.sent < self.limit and len(self.unconfirmed) < WINDOW:
                    waiting.append(self.sent)
                    self.unconfirmed.add(self.sent)
                    self.sent += 1
                while waiting:
                    last_tag += 1
                    by_tag[last_tag] = waiting.pop(0)
                    connection.sendall(wire.message(self.exchange, self.key, b"%d" % by_tag[last_tag]))
                if connection.has_input():
                    self.take_confirm(connection, by_tag)

    def take_confirm(self, connection: wire.Connection, by_tag: dict[int, int]) -> None:
        confirm = connection.expect(spec.Basic.Ack, spec.Basic.Nack)
        if isinstance(confirm, spec.Basic.Nack):
            raise ConnectionError(confirm)
        for tag in [tag for tag in by_tag if tag <= confirm.delivery_tag] if confirm.multiple else [confirm.delivery_tag]:
            self.unconfirmed.remove(by_tag.pop(tag))
            self.acknowledged += 1


class Consumer(Worker):
    def __init__(self, queue: str) -> None:
        super().__init__()
        self.queue = queue
        self.received: dict[str, list[int]] = defaultdict(list)

    def serve(self, address: str) -> None:
        with wire.Connection(address) as connection:
            connection.login()
            connection.call(spec.Basic.Qos(prefetch_count=100))
            connection.sendall(wire.method(spec.Basic.Consume(queue=self.queue)))
            connection.expect(spec.Basic.ConsumeOk)
            while not self.stopping.is_set():
                if connection.has_input():
                    deliver, _, body = map(connection.expect, (spec.Basic.Deliver, frame.Header, frame.Body))
                    self.received[deliver.routing_key].append(int(body.fragment))
                    connection.sendall(wire.method(spec.Basic.Ack(deliver.delivery_tag)))


def have_all(consumers: list[Consumer], senders: list[Sender]) -> bool:
    """Whether the consumers together have every message."""
    return all(len(set().union(*(each.received[sender.key] for each in consumers))) == sender.sent for sender in senders)


def run(cluster: Cluster, amqp: Amqp, kills: int) -> None:
    cluster.spread_bundles()
    channel = amqp.channel()
    exchange, dead_letters = channel.exchange("fanout"), channel.exchange("fanout")
    work, expiring = channel.bound(exchange), channel.bound(exchange, x_message_ttl=10, x_dead_letter_exchange=dead_letters)
    senders, workers = [Sender(exchange), Sender(exchange)], [Consumer(work), Consumer(work)]
    dead, late = Consumer(channel.bound(dead_letters)), Consumer(channel.bound(exchange))
    exclusive = channel.queue("", durable=False, exclusive=True)

    with Disruptions(
        cluster, senders, [*workers, dead], lambda: have_all(workers, senders) and have_all([dead], senders)
    ) as load:
        load.run(kills)
        channel = amqp.channel()
        load.wait(lambda: channel.depth(work) == channel.depth(expiring) == 0, "the queues are empty")
        load.wait(lambda: not channel.exists(exclusive), "the exclusive queue of the killed broker's client is deleted")
    depth = channel.depth(late.queue)
    with Disruptions(cluster, [], [late], lambda: sum(len(late.received[sender.key]) for sender in senders) == depth) as load:
        load.settle()
    assert have_all([late], senders), "the backlog lacks a confirmed message"
    for sender in senders:
        sent_once = [number for number in dict.fromkeys(late.received[sender.key]) if number not in sender.repeated]
        assert sent_once == sorted(sent_once), "the backlog is out of order"
    total, repeated = sum(sender.sent for sender in senders), sum(len(sender.repeated) for sender in senders)
    print(
        f"figure: AMQP: {total} messages, broker kills: {kills}; none lost, {repeated} sent again, {depth - total} stored twice"
    )
