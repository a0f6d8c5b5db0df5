"""AMQP 1.0 with bad input, permissions, quotas and kills."""

import random
import struct
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pika
import pytest

from clients.sockets import Socket
from e2e.disruptions import Disruptions, Publisher, Worker
from harness.cluster import Cluster
from harness.names import TOPICS, unique
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

from .clients import Amqp
from .v1 import Client, Clients, address, bodies, message, proton, settle

pytestmark = [pytest.mark.full, pytest.mark.slow(1), pytest.mark.only_geminga]
HEADER = b"AMQP\0\x01\0\0"
NULL, TRUE, FALSE, ZERO = b"\x40", b"\x41", b"\x42", b"\x43"


def items(*values: bytes) -> bytes:
    body = b"".join(values)
    return b"\xd0" + struct.pack(">II", len(body) + 4, len(values)) + body


def composite(code: int, *fields: bytes) -> bytes:
    return bytes([0, 0x53, code]) + items(*fields)


def text(value: str) -> bytes:
    return bytes([0xA1, len(value)]) + value.encode()


def frame(body: bytes) -> bytes:
    return struct.pack(">IBBH", len(body) + 8, 2, 0, 0) + body


def nested(depth: int) -> bytes:
    return items(nested(depth - 1)) if depth else NULL


def attach(target: bytes) -> bytes:
    return frame(composite(0x12, text("link"), ZERO, FALSE, NULL, NULL, NULL, target, NULL, NULL, ZERO))


def transfer(payload: bytes, more: bytes = FALSE) -> bytes:
    return frame(composite(0x14, ZERO, ZERO, b"\xa0\x01t", ZERO, FALSE, more) + payload)


BEGIN = HEADER + frame(composite(0x10, text("test"))) + frame(composite(0x11, NULL, ZERO, b"\x52\xff", ZERO))
ANONYMOUS = attach(composite(0x29))
TO_EXCHANGE = attach(composite(0x29, text("/exchanges/amq.fanout")))
BAD_INPUT = {
    "oversized frame": ([struct.pack(">IBBH", 1 << 30, 2, 0, 0)], "connection:framing-error"),
    "deep performative": ([frame(composite(0x13, nested(100)))], "decode-error"),
    "huge array of nulls": ([frame(composite(0x13, b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40"))], "decode-error"),
    "unattached handle": ([transfer(b"")], "session:unattached-handle"),
    "transaction": ([attach(composite(0x30))], "not-implemented"),
    "large target": ([attach(composite(0x29, items(*[text("x" * 250)] * 70)))], "resource-limit-exceeded"),
    "JMS topic": ([attach(composite(0x29, text("news"), *[NULL] * 5, b"\xa3\x05topic"))], "not-implemented"),
    "deep message": ([TO_EXCHANGE, transfer(b"\0\x53\x77" + nested(100))], "decode-error"),
    "no body": ([TO_EXCHANGE, transfer(composite(0x70))], "decode-error"),
    "endless message": ([TO_EXCHANGE, transfer(bytes(100_000), TRUE) * 200], "link:message-size-exceeded"),
}


def await_bytes(connection: Socket, wanted: bytes) -> None:
    received = b""
    while wanted not in received:
        received += connection.read(1)


@pytest.mark.parametrize("case", BAD_INPUT)
def test_bad_input_gets_its_condition(server: Server, case: str) -> None:
    (first, *rest), condition = BAD_INPUT[case]
    with Socket(server.address) as connection:
        connection.sendall(BEGIN + first)
        for frames in rest:
            await_bytes(connection, b"\0\x53\x13")
            connection.sendall(frames)
        await_bytes(connection, f"amqp:{condition}".encode())


def test_corrupted_frames_harm_no_other_connection(server: Server, seed: int) -> None:
    generator = random.Random(seed)
    with Amqp(server.address) as amqp, Clients(server.address) as clients:
        queue, client = amqp.channel().queue(), clients.connect()
        for _ in range(200):
            with Socket(server.address) as connection:
                connection.send_corrupted(BEGIN + ANONYMOUS + transfer(message("x", address="/queues/none").encode()), generator)
        client.send(address(queue), b"x")


@pytest.fixture
def clients(secure: Server) -> Iterator[Clients]:
    with Clients(secure.address) as opened:
        yield opened


@pytest.fixture
def queue(secure: Server) -> str:
    with Amqp(secure.address) as amqp:
        return amqp.channel(credentials=pika.PlainCredentials("any", token("app"))).queue()


@pytest.mark.parametrize("secret", ["guest", token("nobody")], ids=["password", "no grant"])
def test_bad_credentials(clients: Clients, secret: str) -> None:
    with pytest.raises(proton().ConnectionException, match="unauthorized-access"):
        clients.connect(secret).sync()


def test_a_client_without_sasl_is_asked_for_it(secure: Server) -> None:
    with Socket(secure.address) as connection:
        connection.sendall(HEADER)
        assert connection.read(8) == b"AMQP\x03\x01\0\0"


def test_another_tenant_is_refused(secure: Server, clients: Clients) -> None:
    tenant = unique("tenant")
    secure.rest("PUT", f"tenants/{tenant}", {"adminRoles": [tenant], "allowedClusters": ["standalone"]})
    secure.rest("PUT", f"namespaces/{tenant}/main")
    clients.connect(token(tenant), virtual_host=f"vhost:{tenant}/main").send("own", b"x")
    with pytest.raises(proton().ConnectionException, match="unauthorized-access"):
        clients.connect(token("app"), virtual_host=f"vhost:{tenant}/main").sync()


def test_a_role_has_only_its_grants(clients: Clients, queue: str) -> None:
    reader, writer = clients.connect(token("reader")), clients.connect(token("writer"))
    with reader.refused("unauthorized-access"):
        reader.sender(address(queue))
    with writer.refused("unauthorized-access"):
        writer.receiver(address(queue))
    with pytest.raises(proton().utils.LinkDetached, match="unauthorized-access"):
        writer.receiver(None, dynamic=True)
    assert reader.outcomes(reader.sender(None), message(address=address(queue))) == ["REJECTED"]
    sent = [message(user, user_id=user, address=address(queue)) for user in (b"admin", b"writer")]
    assert writer.outcomes(writer.sender(None), *sent) == ["REJECTED", "ACCEPTED"]
    assert bodies(reader.receiver(address(queue)).drain(5)) == [b"writer"]


def test_annotations_neither_route_a_dead_letter_nor_outgrow_it(server: Server) -> None:
    symbol = proton().symbol
    with Amqp(server.address) as amqp, Clients(server.address) as clients:
        channel, client = amqp.channel(), clients.connect()
        exchange = channel.exchange("direct")
        work = channel.queue(x_dead_letter_exchange=exchange)
        dead, other = channel.bound(exchange, work), channel.bound(exchange, "other")
        client.send(address(work), b"small", message(b"large", properties={"filler": "x" * 120_000}))
        for _, delivery in client.receiver(address(work), 2).take(2):
            added = {symbol("x-cc"): ["other"], symbol("x-note"): "n" * 15_000}
            settle(delivery, "MODIFIED", undeliverable=True, annotations=added)
        assert ["x-note" in it.annotations for it in client.receiver(address(dead), 2).accept(2)] == [True, False]
        assert channel.depth(other) == 0


def test_management_requests_may_be_pipelined(server: Server) -> None:
    with Clients(server.address) as clients:
        client = clients.connect()
        paired = proton().reactor.LinkOption()
        paired.apply = lambda link: setattr(link, "properties", {proton().symbol("paired"): True})
        answers = client.connection.create_receiver("/management", credit=1000, name="pair", options=paired)
        requests = client.connection.create_sender("/management", name="pair", options=paired)
        client.outcomes(requests, *(message("", id=n, subject="GET", address="/queues/none") for n in range(200)))
        assert [answers.receive().correlation_id for _ in range(200)] == list(range(200))


def test_a_revocation_ends_the_link(secure: Server, clients: Clients, queue: str) -> None:
    grant = f"namespaces/public/default/permissions/{(role := unique('role'))}"
    secure.rest("POST", grant, ["produce", "consume"])
    client = clients.connect(token(role))
    client.receiver(address(queue), 1)
    with client.refused("unauthorized-access"):
        secure.rest("POST", grant, ["produce"])


def test_a_quota_rejects_messages_and_ends_a_link_without_outcomes(secure: Server, clients: Clients, queue: str) -> None:
    secure.rest("POST", f"{TOPICS}/{queue}/backlogQuota", {"limitSize": 1000, "policy": "producer_exception"})
    client = clients.connect(token("app"))
    sender = client.sender(address(queue))
    wait_until(lambda: client.outcomes(sender, bytes(2000)) == ["REJECTED"], "the quota is reached")
    with client.refused("resource-limit-exceeded"):
        client.sender(address(queue), options=proton().reactor.AtMostOnce()).send(message(b"x"))


class Sender(Publisher):
    def __init__(self, exchange: str) -> None:
        super().__init__()
        self.connection_errors = (proton().ProtonException,)
        self.key = unique("sender")
        self.target = f"/exchanges/{exchange}/{self.key}"
        self.unconfirmed: list[int] = []
        self.repeated: set[int] = set()

    def serve(self, server: str) -> None:
        self.repeated.update(self.unconfirmed)
        with closing(Client(f"amqp://{server}")) as client:
            sender = client.sender(self.target)
            while not self.stopping.wait(0.01):
                while self.sent < self.limit and len(self.unconfirmed) < 32:
                    self.unconfirmed.append(self.sent)
                    self.sent += 1
                if set(client.outcomes(sender, *self.unconfirmed)) - {"ACCEPTED"}:
                    raise proton().ProtonException("a message was refused")
                self.acknowledged += len(self.unconfirmed)
                self.unconfirmed = []


class Consumer(Worker):
    def __init__(self, queue: str) -> None:
        super().__init__()
        self.connection_errors = (proton().ProtonException,)
        self.queue = queue
        self.received: dict[str, list[int]] = defaultdict(list)

    def serve(self, server: str) -> None:
        with closing(Client(f"amqp://{server}")) as client:
            receiver = client.receiver(address(self.queue))
            while not self.stopping.wait(0.01):
                for received in receiver.drain(200):
                    self.received[received.annotations["x-routing-key"]].append(received.body)

    def has_all(self, senders: list[Any]) -> bool:
        return all(set(self.received[sender.key]) == set(range(sender.sent)) for sender in senders)


@pytest.mark.parametrize("kills", [pytest.param(1, id="one_kill"), pytest.param(10, id="ten_kills", marks=pytest.mark.long)])
def test_moves_and_kills(cluster: Cluster, kills: int) -> None:
    cluster.spread_bundles()
    with Amqp(*cluster.addresses) as amqp:
        channel = amqp.channel()
        exchange = channel.exchange("fanout")
        early, late = Consumer(channel.bound(exchange)), Consumer(channel.bound(exchange))
    senders = [Sender(exchange), Sender(exchange)]
    with Disruptions(cluster, senders, [early], lambda: early.has_all(senders)) as load:
        load.run(kills)
    with Disruptions(cluster, [], [late], lambda: late.has_all(senders)) as load:
        load.settle()
    for consumer in (early, late):
        for sender in senders:
            sent_once = [number for number in dict.fromkeys(consumer.received[sender.key]) if number not in sender.repeated]
            assert sent_once == sorted(sent_once), "the messages are out of order"
    print(f"figure: AMQP 1.0: {sum(sender.sent for sender in senders)} messages, broker kills: {kills}; none lost or reordered")
