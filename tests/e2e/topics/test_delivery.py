"""Delayed delivery, redelivery counts and filters."""

import random
import time
import urllib.parse
from collections.abc import Callable

import pulsar
import pytest

from clients import wire
from harness.waiting import TIMEOUT_S, wait_until

from .context import Context, Record, expect, receive

FILTER = "geminga.filter"
HOUR_MS = 3_600_000
# Pulsar delivers a message up to one tick early.
PULSAR_TICK_MS = 1000
ORDERS = {
    "eu-cheap": {"region": "eu", "price": "9"},
    "eu-dear": {"region": "eu", "price": "11"},
    "us-dear": {"region": "us", "price": "100"},
    "no-properties": {},
    "eu-dearest": {"region": "eu", "price": "100"},
}


def now_ms() -> int:
    return int(time.time() * 1000)


def check_delayed(context: Context, reload: Callable[[str], None]) -> None:
    topic = context.topic()
    context.subscribe(topic, shared=True).close()
    producer, start = context.producer(topic), now_ms()
    due = {b"never": start + HOUR_MS, b"second": start + 3500, b"first": start + 2000, b"past": start - 1000}
    for payload, moment in due.items():
        producer.send(payload, deliver_at=moment)
    producer.close()
    # With a consumer, the broker has seen the messages before the reload.
    consumer = context.subscribe(topic, shared=True)
    receive(consumer)
    consumer.close()
    reload(topic)
    consumer, received = context.subscribe(topic, shared=True), []
    for _ in range(3):
        message = receive(consumer)
        early = due[message.data()] - now_ms()
        assert early <= (0 if context.server else PULSAR_TICK_MS), f"{message.data()} came {early} ms early"
        received.append(message.data())
        consumer.acknowledge(message)
    expect(sorted(received), [b"first", b"past", b"second"], "delivered messages")
    wait_until(lambda: context.backlog(topic) == 1, "only the last message is left")
    expect([one.value for one in context.read(topic)], list(due), "messages of a reader, which ignores delays")


def test_delayed_messages_survive_unload(context: Context) -> None:
    check_delayed(context, context.unload)


@pytest.mark.only_geminga
def test_delayed_messages_survive_kill(context: Context) -> None:
    check_delayed(context, lambda _: context.restart())


@pytest.mark.only_geminga
def test_delayed_messages_in_a_stored_index_survive_kill(context: Context, seed: int) -> None:
    topic, dice = context.topic(), random.Random(seed)
    consumer, producer, start = context.subscribe(topic, shared=True), context.producer(topic), now_ms()
    due = [start + dice.choice((dice.randrange(2000, 4000), HOUR_MS)) for _ in range(600)]
    for number, moment in enumerate(due):
        producer.send_async(str(number).encode(), lambda *_: None, deliver_at=moment)
    producer.send(b"plain")
    wait_until(lambda: receive(consumer).data() == b"plain", "the broker has passed all delayed messages")
    context.restart()
    consumer = context.subscribe(topic, shared=True)
    waiting = {str(number).encode() for number, moment in enumerate(due) if moment < start + HOUR_MS} | {b"plain"}
    later = len(due) + 1 - len(waiting)
    while waiting:
        message = receive(consumer)
        assert message.data() in waiting, f"{message.data()} came twice or an hour early"
        assert message.data() == b"plain" or due[int(message.data())] <= now_ms(), f"{message.data()} came early"
        waiting.remove(message.data())
        consumer.acknowledge(message)
    wait_until(lambda: context.backlog(topic) == later, "only the later messages are left")
    expect(context.call("GET", f"{topic}/subscription/sub/delayedMessages?limit=1")["total"], later, "delayed messages")


@pytest.mark.only_geminga
def test_delayed_messages_are_listed_and_cancelled(context: Context) -> None:
    topic = context.topic()
    path = f"{topic}/subscription/sub/delayedMessages"
    consumer, producer, start = context.subscribe(topic, shared=True), context.producer(topic), now_ms()
    sent = []
    for hours in (3, 1, 4, 2):
        message_id = producer.send(b"later", deliver_at=start + hours * HOUR_MS)
        sent.append({"ledgerId": message_id.ledger_id(), "entryId": message_id.entry_id(), "deliverAt": start + hours * HOUR_MS})
    sent.sort(key=lambda message: message["deliverAt"])
    plain = producer.send(b"now")
    expect(receive(consumer).data(), b"now", "first delivered message")
    wait_until(lambda: context.call("GET", f"{path}?limit=10")["total"] == 4, "all delayed messages are listed")
    expect(context.call("GET", f"{path}?limit=3"), {"total": 4, "messages": sent[:3]}, "list")

    cancelled = sent.pop(1)
    one = f"{path}/{cancelled['ledgerId']}/{cancelled['entryId']}"
    expect(context.request("DELETE", one)[0], 204, "status of cancelling")
    expect(context.request("DELETE", one)[0], 404, "status of cancelling again")
    expect(context.request("DELETE", f"{path}/{plain.ledger_id()}/{plain.entry_id()}")[0], 404, "status for a plain message")
    expect(context.call("GET", f"{path}?limit=10"), {"total": 3, "messages": sent}, "list after cancelling")
    context.restart()
    consumer = context.subscribe(topic, shared=True)
    expect(receive(consumer).data(), b"now", "redelivered message")
    wait_until(lambda: context.call("GET", f"{path}?limit=10")["total"] >= 3, "the delayed messages are listed again")
    expect(context.call("GET", f"{path}?limit=10"), {"total": 3, "messages": sent}, "list after a restart")
    expect(context.backlog(topic), 4, "backlog")


def check_poison_message(context: Context, unload: bool) -> None:
    topic, dead_letters = context.topic(), context.topic()
    policy = pulsar.ConsumerDeadLetterPolicy(max_redeliver_count=3, dead_letter_topic=dead_letters)
    context.publish(topic, [Record("key", b"poison")])
    options = {"shared": True, "dead_letter_policy": policy, "negative_ack_redelivery_delay_ms": 100}
    consumer = context.subscribe(topic, **options)
    for count in range(4):
        message = receive(consumer)
        expect(message.redelivery_count(), count, "redelivery count")
        if unload:
            consumer.close()
            context.unload(topic)
            consumer = context.subscribe(topic, **options)
            message = receive(consumer)
            expect(message.redelivery_count(), count, "redelivery count after an unload")
        consumer.negative_acknowledge(message)
    expect(receive(context.subscribe(dead_letters)).data(), b"poison", "dead letter")
    wait_until(lambda: context.backlog(topic) == 0, "the message has left the subscription")


def test_poison_message_is_dead_lettered(context: Context) -> None:
    check_poison_message(context, unload=False)


@pytest.mark.only_geminga
def test_poison_message_is_dead_lettered_across_unloads(context: Context) -> None:
    check_poison_message(context, unload=True)


def publish_orders(context: Context, topic: str, batching: bool = False) -> None:
    producer = context.producer(topic, batching)
    for name, properties in ORDERS.items():
        producer.send_async(name.encode(), lambda *_: None, properties=properties, partition_key=name)
    producer.flush()
    producer.close()


def filtered_topic(context: Context, selector: str) -> str:
    topic = context.topic()
    context.call("PUT", f"{topic}/subscription/sub")
    context.call("PUT", f"{topic}/subscription/sub/properties", {FILTER: selector})
    return topic


def expect_orders(context: Context, topic: str, expected: list[str], what: str, shared: bool = False) -> None:
    """Checks that exactly these orders arrive: the backlog must be empty once they are acknowledged."""
    consumer = context.subscribe(topic, shared=shared, batch_index_ack_enabled=True)
    messages = [receive(consumer) for _ in expected]
    expect([message.data().decode() for message in messages], expected, what)
    for message in messages:
        consumer.acknowledge(message)
    wait_until(lambda: context.backlog(topic) == 0, f"the backlog is empty, for {what}")
    consumer.close()


@pytest.mark.only_geminga
def test_filter_selects_by_properties_and_key(context: Context) -> None:
    selectors = {
        "region = 'eu' AND price > 10": ["eu-dear", "eu-dearest"],
        "region IS NULL OR price BETWEEN 1 AND 9": ["eu-cheap", "no-properties"],
        "NOT (region IN ('eu', 'asia'))": ["us-dear"],
        "__key__ LIKE '%-dear'": ["eu-dear", "us-dear"],
    }
    for selector, expected in selectors.items():
        topic = filtered_topic(context, selector)
        publish_orders(context, topic)
        expect_orders(context, topic, expected, selector)
        expect(context.backlog(topic, "keep"), len(ORDERS), "backlog of a subscription without a filter")


@pytest.mark.only_geminga
def test_filter_selects_within_batches(context: Context) -> None:
    for shared in (False, True):
        topic = filtered_topic(context, "region = 'eu' AND price > 10")
        publish_orders(context, topic, batching=True)
        expect_orders(context, topic, ["eu-dear", "eu-dearest"], f"a batch, shared {shared}", shared)


@pytest.mark.only_geminga
def test_filter_survives_kill_and_can_be_replaced(context: Context) -> None:
    topic = filtered_topic(context, "region = 'us'")
    context.restart()
    for properties, expected in ((None, ["us-dear"]), ({FILTER: "price < 10"}, ["eu-cheap"]), ({}, list(ORDERS))):
        if properties is not None:
            context.call("PUT", f"{topic}/subscription/sub/properties", properties)
        publish_orders(context, topic)
        expect_orders(context, topic, expected, f"orders after setting {properties}")


@pytest.mark.only_geminga
def test_filter_is_checked_when_it_is_set(context: Context) -> None:
    topic, address = context.topic(), urllib.parse.urlsplit(context.url)
    # The Python client cannot set subscription properties.
    with wire.Raw(address.hostname, address.port) as connection:

        def subscribe(name: str, selector: str) -> wire.Answer:
            return connection.subscribe(topic, name, extra=[(18, wire.message((1, FILTER), (2, selector)))])

        bad_selectors = ("region = ", "region = 'eu", "(" * 2000 + "a = 1" + ")" * 2000)
        for selector in bad_selectors:
            answer = subscribe("bad", selector)
            assert answer.name == "ERROR" and "GM-2024" in answer.text(3), f"{selector[:20]}: {answer}"
        expect(subscribe("sub", "region = 'us'").name, "SUCCESS", "answer to a valid filter")
        connection.ask(wire.command("CLOSE_CONSUMER", (1, 1), (2, connection.request())))
    expect(sorted(context.call("GET", f"{topic}/subscriptions")), ["keep", "sub"], "subscriptions")
    for selector in bad_selectors:
        status, text = context.request("PUT", f"{topic}/subscription/sub/properties", {FILTER: selector})
        assert 400 <= status < 500 and "GM-2024" in text, f"{selector[:20]}: {status} {text}"
    publish_orders(context, topic)
    expect_orders(context, topic, ["us-dear"], "orders under the filter of the subscribe")


def test_a_reader_gets_the_last_message_that_it_was_told_of(context: Context) -> None:
    topic = context.topic()
    records = [Record("key", b"%d" % number) for number in range(8)]
    context.publish(topic, records)
    context.unload(topic)
    address = urllib.parse.urlsplit(context.url)
    # The Python client does not ask for the last id if a message has already arrived.
    with wire.Raw(address.hostname, address.port) as reader:
        not_durable = (8, 0)
        expect(reader.subscribe(topic, extra=[not_durable]).name, "SUCCESS", "answer to the subscribe")
        last = reader.ask(wire.command("GET_LAST_MESSAGE_ID", (1, 1), (2, reader.request())), TIMEOUT_S).message_id
        context.call("DELETE", f"{topic}/subscription/keep")
        # The trim is done by the time that this later change of the topic's record is.
        context.client.create_producer(topic, access_mode=pulsar.ProducerAccessMode.Exclusive).close()
        reader.flow(len(records))
        while True:
            message = reader.until("MESSAGE", wait=TIMEOUT_S)
            expect(message.name, "MESSAGE", "the next command")
            if message.message_id == last:
                break
        expect(wire.payload_of(message), records[-1].value, "the last message")
        wait_until(lambda: not context.call("GET", f"{topic}/internalStats")["totalSize"], "the topic is trimmed")
