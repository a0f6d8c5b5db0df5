"""RocketMQ groups with their settings, attempts and dead letters, timed and recalled messages, and half messages."""

from types import SimpleNamespace

from benchmarks.rocketmq_admin import GemingaAdmin
from e2e.rocketmq.clients import Client, bodies, refused, timestamp

from .. import clock

KINDS = ["NORMAL", "FIFO", "DELAY", "TRANSACTION"]


def topics(name):
    return [f"{name}-{kind.lower()}" for kind in KINDS]


def consume(client, topic, group, expected):
    """Acknowledges the expected messages, and returns them by body. No other may arrive."""
    consumer = client.consumer(topic, group)
    messages = consumer.consume(len(expected)) + consumer.poll()
    assert sorted(bodies(messages)) == sorted(expected)
    return {message.body: message for message in messages}


def send_timed(client, topic, body):
    return client.send(topic, body, delivery_timestamp=timestamp(clock.DUE))


def write(server, name):
    admin = GemingaAdmin(server.rest)
    for topic, kind in zip(topics(name), KINDS, strict=True):
        admin.group(name, admin.topic(topic, kind), fifo=kind == "FIFO")
    jobs, ordered, timers, orders = topics(name)
    with Client(server.addresses["rocketmq"]) as client:
        for body in (b"failed", b"acknowledged", b"dead"):
            client.send(jobs, body)
        consumer = client.consumer(jobs, name)
        failed, acknowledged, dead = consumer.receive(3)
        consumer.hide(failed, 0.1)
        consumer.ack(acknowledged)
        consumer.dead_letter(dead)
        ready = client.send(jobs, b"ready", {"region": "eu"}, tag="paid", keys=["a", "b"])
        for body in (b"first", b"second"):
            client.send(ordered, body, message_group="account")
        send_timed(client, timers, b"timed")
        client.recall(timers, send_timed(client, timers, b"recalled"))
        client.end(orders, client.send_half(orders, b"committed"))
        client.end(orders, client.send_half(orders, b"rolled back"), "ROLLBACK")
        client.send_half(orders, b"checked")
        half = client.send_half(orders, b"commits later")
        return {
            "message_id": ready.message_id,
            "timed": {"recall_handle": send_timed(client, timers, b"recalled later").recall_handle},
            "half": {"message_id": half.message_id, "transaction_id": half.transaction_id},
        }


def after_upgrade(server, name, saved):
    jobs, ordered, timers, orders = topics(name)
    with Client(server.addresses["rocketmq"]) as client:
        messages = consume(client, jobs, name, [b"failed", b"ready"])
        assert messages[b"failed"].system_properties.delivery_attempt == 2
        ready = messages[b"ready"].system_properties
        assert (ready.message_id, ready.tag, list(ready.keys)) == (saved["message_id"], "paid", ["a", "b"])
        assert dict(messages[b"ready"].user_properties) == {"region": "eu"}
        consume(client, f"%DLQ%{name}", "operator", [b"dead"])
        client.send(jobs, b"new")

        consumer = client.consumer(ordered, name)
        (first,) = consumer.receive(1) + consumer.poll()
        consumer.ack(first)
        with refused("MESSAGE_PROPERTY_CONFLICT_WITH_TYPE"):
            client.send(ordered, b"without a message group")

        consume(client, timers, name, [])
        client.recall(timers, SimpleNamespace(**saved["timed"]))
        send_timed(client, timers, b"new")

        consume(client, orders, name, [b"committed"])
        client.end(orders, SimpleNamespace(**saved["half"]))


def after_restart(server, name, saved):
    jobs, ordered, timers, orders = topics(name)
    with Client(server.addresses["rocketmq"]) as client:
        check_backs = client.check_backs(orders)
        consume(client, jobs, name, [b"new"])
        consume(client, ordered, name, [b"second"])
        consume(client, timers, name, [b"timed", b"new"])
        client.end(orders, next(check_backs))
        consume(client, orders, name, [b"commits later", b"checked"])
