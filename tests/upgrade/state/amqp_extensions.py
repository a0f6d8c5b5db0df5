"""A virtual host with a policy, a stream, a delayed and a hash exchange, and a message with a `BCC` key."""

from e2e.amqp.clients import Amqp, Channel, bodies
from e2e.amqp.management import Api

from ..deployment import Deployment

KEYS = [str(number) for number in range(12)]
SHARDS = {"light": "1", "heavy": "3"}


def spread(channel: Channel) -> dict[str, list[str]]:
    """Returns the keys that each queue of the hash exchange gets."""
    for key in KEYS:
        channel.publish(key, key.encode(), exchange="hash")
    return {queue: [body.decode() for body in channel.drain(queue)] for queue in SHARDS}


def delay(channel: Channel, body: bytes) -> None:
    channel.publish("eu.paid", body, exchange="delayed", headers={"x-delay": 3_000_000})


def read_stream(channel: Channel, count: int) -> list[tuple[int, bytes]]:
    channel.basic_qos(prefetch_count=100)
    channel.consume("stream", x_stream_offset="first")
    return [(delivery.properties.headers["x-stream-offset"], delivery.body) for delivery in channel.receive(count)]


def write(server: Deployment, name: str) -> dict[str, list[str]]:
    api = Api(server.http, "")
    api("PUT", f"vhosts/{name}", {"description": "orders"})
    api("PUT", f"policies/{name}/limit", {"pattern": "^limited$", "definition": {"max-length": 2}, "priority": 3})
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel(virtual_host=name)
        channel.publish(channel.queue("limited", x_consumer_timeout=600_000, x_queue_mode="lazy"), b"first", b"second")
        channel.publish(channel.queue("stream", x_queue_type="stream", x_max_age="7D"), b"first", b"second")
        channel.exchange_declare("delayed", "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
        channel.bound("delayed", "eu.*", name="due")
        delay(channel, b"old")
        channel.exchange_declare("hash", "x-consistent-hash", durable=True)
        for queue, weight in SHARDS.items():
            channel.bound("hash", weight, name=queue)
        # Only its BCC key routes the dead letter.
        channel.bound("amq.direct", "hidden", name="dead")
        channel.publish(channel.queue("jobs", x_dead_letter_exchange="amq.direct"), b"rejected", headers={"BCC": ["hidden"]})
        return spread(channel)


def after_upgrade(server: Deployment, name: str, saved: dict[str, list[str]]) -> None:
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel(virtual_host=name)
        assert spread(channel) == saved
        channel.publish(channel.queue("limited", x_consumer_timeout=600_000, x_queue_mode="lazy"), b"new")
        assert channel.drain("limited") == [b"second", b"new"]
        delay(channel, b"new")
        assert channel.depth("due") == 0
        channel.basic_reject(channel.get("jobs").tag, requeue=False)
        channel.await_depth("dead", 1)
        channel.publish("stream", b"new")
        assert read_stream(channel, 3) == [(0, b"first"), (1, b"second"), (2, b"new")]


def after_restart(server: Deployment, name: str, saved: dict[str, list[str]]) -> None:
    assert Api(server.http, "")("GET", f"policies/{name}/limit")["priority"] == 3
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel(virtual_host=name)
        assert channel.drain("dead") == [b"rejected"]
        channel.consume("due")
        assert bodies(channel.receive(2)) == [b"old", b"new"]
        assert read_stream(amqp.channel(virtual_host=name), 3)[-1] == (2, b"new")
