"""Bad input on the TCP port gets nsqd's error code, and disturbs no other client."""

from random import Random

import pytest

from clients.sockets import Socket
from harness.server import Server

from .client import MAGIC, Connections, Http, Nsq, NsqError, batch, command

HUGE, NEGATIVE = b"\x7f\xff\xff\xff", b"\xff" * 4


@pytest.mark.parametrize(
    ("data", "answers"),
    [
        (b"\n", b"E_INVALID"),
        (b"pub t\n", b"E_INVALID"),
        (b"PUB\n", b"E_INVALID"),
        (b"PUB a/b\n", b"E_BAD_TOPIC"),
        (command("PUB t", b""), b"E_BAD_MESSAGE"),
        (b"PUB t\n" + HUGE, b"E_BAD_MESSAGE"),
        (b"PUB t\n" + NEGATIVE, b"E_BAD_MESSAGE"),
        (command("PUB t", b"x") + b"WHAT\n", b"OK E_INVALID"),
        (b"DPUB t 3600001\n", b"E_INVALID"),
        (b"MPUB t\n" + HUGE, b"E_BAD_BODY"),
        (command("MPUB t", HUGE), b"E_BAD_BODY"),
        (b"SUB t\n", b"E_INVALID"),
        (b"SUB t c#\n", b"E_BAD_CHANNEL"),
        (b"RDY 1\n", b"E_INVALID"),
        (b"CLS\n", b"E_INVALID"),
        (b"SUB t c\nSUB t c\n", b"OK E_INVALID"),
        (b"SUB t c\nRDY 2501\n", b"OK E_INVALID"),
        (b"SUB t c\nFIN 1\n", b"OK E_INVALID"),
        (b"SUB t c\nCLS\nCLS\n", b"OK CLOSE_WAIT E_INVALID"),
        (command("AUTH", b"secret"), b"E_AUTH_DISABLED"),
        (b"IDENTIFY\n" + HUGE, b"E_BAD_BODY"),
        (command("IDENTIFY", b"{"), b"E_BAD_BODY"),
        (command("IDENTIFY", b'{"msg_timeout":999}'), b"E_BAD_BODY"),
        (command("IDENTIFY", b'{"sample_rate":100}'), b"E_BAD_BODY"),
        (command("IDENTIFY", b'{"heartbeat_interval":-1}') + b"SUB t c\n", b"OK E_INVALID"),
        (command("IDENTIFY", b'{"feature_negotiation":true,"snappy":true,"deflate":true}'), b"E_IDENTIFY_FAILED"),
    ],
)
def test_fatal_errors(connect: Connections, data: bytes, answers: bytes) -> None:
    client = connect()
    client.write(data)
    assert client.until_closed() == answers.split()


def test_another_protocol(addresses: list[str]) -> None:
    with Socket(addresses[1]) as client:
        client.sendall(b"GET ")
        assert b"".join(client.until_closed())[8:].startswith(b"E_BAD_PROTOCOL")


def test_mpub_is_checked_whole_but_its_total_size_is_not(connect: Connections, topic: str) -> None:
    bad, sloppy = connect(), connect()
    bad.send(f"MPUB {topic}", batch(b"dropped", b""))
    assert bad.until_closed() == [b"E_BAD_MESSAGE"]
    sloppy.write(command(f"MPUB {topic}") + b"\0\0\0\1" + batch(b"kept"))
    sloppy.expect_ok()
    assert connect().subscribe(topic).take(1) == [b"kept"]


def test_the_size_limit_is_exact(server: Server, topic: str) -> None:
    with Nsq(server.address) as client:
        client.publish(topic, bytes(1 << 20))
        client.send(f"PUB {topic}", bytes((1 << 20) + 1))
        assert client.until_closed() == [b"E_BAD_MESSAGE"]


def test_corrupted_sessions(server: Server, topic: str) -> None:
    valid = MAGIC + command("IDENTIFY", b'{"msg_timeout":1000}') + command("MPUB f", batch(b"a", b"b")) + b"SUB f c\nRDY 9\nCLS\n"
    with Nsq(server.address).subscribe(topic) as bystander:
        for seed in range(150):
            with Socket(server.address) as client:
                client.send_corrupted(valid, Random(seed))
        bystander.publish(topic, b"x")
        assert bystander.take(1) == [b"x"]


@pytest.mark.parametrize("channel", ["__amqp", "__rocketmq", "pulsar.repl.west"])
def test_internal_subscriptions_are_not_channels(server: Server, topic: str, channel: str) -> None:
    with Nsq(server.address) as client, pytest.raises(NsqError, match="^E_SUB_FAILED"):
        client.subscribe(topic, channel)
    with pytest.raises(NsqError, match="^400"):
        Http(server.address_of("nsq-http")).post("/channel/create", topic=topic, channel=channel)


def test_more_topics_than_a_connection_keeps_open(server: Server, topic: str) -> None:
    topics = [f"{topic}-{number}" for number in range(1030)]
    with Nsq(server.address) as client:
        client.write(b"".join(command(f"PUB {each}", body) for body in (b"1", b"2") for each in topics))
        client.expect_ok(2 * len(topics))
    for each in topics[::20]:
        with Nsq(server.address) as client:
            assert client.subscribe(each).take(2) == [b"1", b"2"]
    with pytest.raises(NsqError, match="^400 MISSING_ARG_TOPIC"):
        Http(server.address_of("nsq-http")).get("/stats")
