"""Exchanges, bindings, returns, transactions and direct reply-to."""

from typing import Any

import pytest
from pika.exceptions import UnroutableError

from harness.names import payloads
from harness.waiting import wait_until

from .clients import NO_ROUTE, NOT_FOUND, PRECONDITION_FAILED, Amqp, Channel, bodies

KEYS = ["", "a", "b", "a.b", "a.b.c", "a..c", "a.c"]
PATTERNS = {
    "direct": {"a": ["a"], "": [""], "#": []},
    "fanout": {"a": KEYS, "": KEYS},
    "topic": {"#": KEYS, "*": ["a", "b"], "a.*.c": ["a.b.c", "a..c"], "a.#.c": KEYS[4:], "#.b.#": KEYS[2:5], "": [""]},
}
REPLY_TO = "amq.rabbitmq.reply-to"


@pytest.mark.parametrize("kind", PATTERNS)
def test_routing_keys(channel: Channel, other: Channel, kind: str) -> None:
    exchange = channel.exchange(kind)
    queues = {pattern: channel.bound(exchange, pattern) for pattern in PATTERNS[kind]}
    for key in KEYS:
        other.publish(key, key.encode(), exchange=exchange)
    assert {pattern: [body.decode() for body in channel.drain(queue)] for pattern, queue in queues.items()} == PATTERNS[kind]


def test_headers(channel: Channel, other: Channel) -> None:
    exchange, wanted = channel.exchange("headers"), {"kind": "pdf", "pages": 2}
    queues = [channel.bound(exchange, "", wanted | {"x-match": match}) for match in ("all", "any")]
    messages: dict[bytes, Any] = {b"both": wanted | {"more": 1}, b"one": {"pages": 2}, b"text": {"pages": "2"}, b"none": None}
    for body, headers in messages.items():
        other.publish("", body, exchange=exchange, headers=headers)
    assert [channel.drain(queue) for queue in queues] == [[b"both"], [b"both", b"one"]]


def test_a_binding_applies_on_every_broker_once_it_is_confirmed(channel: Channel, other: Channel, queue: str) -> None:
    for payload in payloads(10):
        channel.queue_bind(queue, "amq.direct", queue)
        other.publish(queue, payload, exchange="amq.direct", mandatory=True)
        channel.queue_unbind(queue, "amq.direct", queue)
        with pytest.raises(UnroutableError) as raised:
            other.publish(queue, b"returned", exchange="amq.direct", mandatory=True)
        assert [(returned.method.reply_code, returned.body) for returned in raised.value.messages] == [(NO_ROUTE, b"returned")]
        channel, other = other, channel
    assert channel.drain(queue) == payloads(10)


def test_a_cycle_of_exchanges_delivers_one_copy(channel: Channel, other: Channel) -> None:
    first, second = channel.exchange("fanout"), channel.exchange("topic")
    channel.exchange_bind(second, first)
    channel.exchange_bind(first, second, "#")
    queue = channel.bound(second, "#")
    channel.queue_bind(queue, second, "*")
    other.publish("a", b"routed", exchange=first)
    channel.exchange_unbind(second, first)
    other.publish("a", b"dropped", exchange=first)
    assert (channel.get(queue).method.exchange, channel.drain(queue)) == (first, [])


def test_an_alternate_exchange_gets_unroutable_messages(channel: Channel, other: Channel) -> None:
    alternate = channel.exchange("fanout")
    exchange = channel.exchange("direct", arguments={"alternate-exchange": alternate})
    queues = channel.bound(exchange, "known"), channel.bound(alternate)
    for key in ("known", "unknown"):
        other.publish(key, key.encode(), exchange=exchange, mandatory=True)
    assert [channel.drain(queue) for queue in queues] == [[b"known"], [b"unknown"]]


def test_deleting_an_exchange_removes_its_bindings(channel: Channel, other: Channel) -> None:
    exchange = channel.exchange("fanout")
    queue = channel.bound(exchange)
    with channel.refused(PRECONDITION_FAILED):
        channel.exchange_delete(exchange, if_unused=True)
    channel.exchange_delete(exchange)
    with other.refused(NOT_FOUND):
        other.publish("", b"x", exchange=exchange)
    channel.exchange_declare(exchange, "fanout", auto_delete=True)
    other.publish("", b"x", exchange=exchange)
    assert channel.depth(queue) == 0
    channel.queue_delete(channel.bound(exchange))
    wait_until(lambda: not other.exists(exchange, "exchange"), "the exchange is deleted with its last binding")


def test_transactions(amqp: Amqp, channel: Channel, queue: str) -> None:
    transacted = amqp.channel(confirms=False)
    transacted.tx_select()
    transacted.publish(queue, b"rolled back")
    transacted.tx_rollback()
    transacted.publish(queue, *payloads(2))
    assert transacted.depth(queue) == 0
    transacted.tx_commit()
    assert channel.depth(queue) == 2
    for end in (transacted.tx_commit, transacted.tx_rollback):
        transacted.basic_ack(transacted.get(queue).tag)
        end()
    transacted.close()
    channel.await_depth(queue, 1)
    assert channel.drain(queue) == [b"1"]


def test_direct_reply_to(channel: Channel, other: Channel) -> None:
    for client, server in ((channel, other), (other, channel)):
        requests = server.queue()
        with client.refused(PRECONDITION_FAILED):
            client.publish(requests, b"no consumer yet", reply_to=REPLY_TO)
        client.consume(REPLY_TO, auto_ack=True)
        client.publish(requests, b"question", reply_to=REPLY_TO)
        server.publish(server.get(requests).properties.reply_to, b"answer")
        assert bodies(client.receive(1)) == [b"answer"]
