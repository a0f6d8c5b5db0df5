"""AMQP exchanges of each type, bindings, and queues with arguments and with ready, acknowledged and delivered messages."""

from e2e.amqp.clients import Amqp

# The routing key and the arguments that bind each exchange to the queue of the same name.
BINDINGS = {"direct": ("eu.paid", None), "topic": ("eu.*", None), "headers": ("", {"x-match": "all", "count": 7})}
PROPERTIES = {"content_type": "text/plain", "correlation_id": "order-1", "delivery_mode": 2, "headers": {"count": 7}}


def route(channel, name, body):
    """Publishes through the fanout exchange, which is bound to the other three."""
    channel.publish("us.paid", b"unroutable", exchange=name)
    channel.publish("eu.paid", body, exchange=name, **PROPERTIES)


def check_routing(channel, name, stored, new):
    route(channel, name, new)
    for kind in BINDINGS:
        method, properties, body = channel.get(f"{name}-{kind}", auto_ack=True)
        assert (body, method.exchange, method.routing_key, method.message_count) == (stored, name, "eu.paid", 1)
        assert {key: getattr(properties, key) for key in PROPERTIES} == PROPERTIES


def write(server, name):
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel()
        channel.exchange_declare(name, "fanout", durable=True)
        for kind, (key, arguments) in BINDINGS.items():
            channel.exchange_declare(f"{name}-{kind}", kind, durable=True)
            channel.exchange_bind(f"{name}-{kind}", name)
            channel.bound(f"{name}-{kind}", key, arguments, name=f"{name}-{kind}")
        route(channel, name, b"old")
        channel.queue_delete(channel.queue(f"{name}-deleted"))
        dead_letters = {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": channel.queue(f"{name}-dead")}
        channel.publish(channel.queue(f"{name}-expiring", x_message_ttl=3_000_000, **dead_letters), b"expired")
        jobs = channel.queue(f"{name}-jobs", x_max_priority=2)
        channel.publish(jobs, b"delivered", b"acknowledged", b"ready")
        channel.get(jobs)
        channel.basic_ack(channel.get(jobs).tag)
        channel.publish(jobs, b"urgent", priority=2)


def after_upgrade(server, name, saved):
    with Amqp(server.addresses["amqp"]) as amqp:
        channel, jobs = amqp.channel(), f"{name}-jobs"
        check_routing(channel, name, b"old", b"new")
        assert not channel.exists(f"{name}-deleted")
        assert (channel.depth(f"{name}-expiring"), channel.depth(f"{name}-dead")) == (1, 0)
        channel.publish(jobs, b"new", priority=1)
        deliveries = [channel.get(jobs, auto_ack=True) for _ in range(3)]
        assert [delivery.body for delivery in deliveries] == [b"urgent", b"new", b"delivered"]
        assert deliveries[2].method.redelivered


def after_restart(server, name, saved):
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel()
        check_routing(channel, name, b"new", b"last")
        assert channel.drain(f"{name}-jobs") == [b"ready"]
        channel.await_depth(f"{name}-dead", 1)
        assert channel.drain(f"{name}-dead") == [b"expired"]
