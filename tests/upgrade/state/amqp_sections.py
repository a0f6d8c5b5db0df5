"""Messages of AMQP 1.0, a random exchange, a policy that shortens a stream's age, and the counts of an unloaded queue."""

from e2e.amqp import v1
from e2e.amqp.clients import Amqp, Channel
from e2e.amqp.management import Api

from .. import traffic
from ..deployment import Deployment


def take(channel: Channel, queue: str) -> str:
    """Describes the next message as a client of AMQP 0-9-1 gets it."""
    delivery = channel.get(queue)
    channel.basic_ack(delivery.tag)
    channel.depth(queue)
    return repr((delivery.body, sorted(vars(delivery.properties).items())))


def write(server: Deployment, name: str) -> str:
    with Amqp(server.addresses["amqp"]) as amqp, v1.Clients(server.addresses["amqp"]) as clients:
        channel = amqp.channel()
        message = v1.message({"item": [1]}, durable=True, id="order", group_id="shop", properties={"count": 7})
        clients.connect().send(v1.address(channel.queue(name)), message, message, message)
        channel.exchange_declare(name, "x-local-random", durable=True)
        channel.bound(name, "", name=f"{name}-random")
        channel.queue(f"{name}-stream", x_queue_type="stream", x_max_age="2h")
        Api(server.http, "")("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}-stream$", "definition": {"max-age": "1h"}})
        described = take(channel, name)
    server.rest("PUT", f"{traffic.TOPICS}/{name}/unload")
    return described


def after_upgrade(server: Deployment, name: str, saved: str, depth: int = 2) -> None:
    assert {it["name"]: it["messages_ready"] for it in Api(server.http, "")("GET", "queues/%2F")}[name] == depth
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel()
        assert take(channel, name) == saved
        channel.publish("", b"routed", exchange=name)
        assert channel.drain(f"{name}-random") == [b"routed"]
        channel.publish(f"{name}-stream", b"new")
    assert server.rest("GET", f"{traffic.TOPICS}/{name}-stream/retention")["retentionTimeInMinutes"] == 60


def after_restart(server: Deployment, name: str, saved: str) -> None:
    after_upgrade(server, name, saved, 1)
