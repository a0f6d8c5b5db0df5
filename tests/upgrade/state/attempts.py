"""The attempts and deadlines of work queues, and the hold of an ephemeral NSQ channel whose client is connected at the kill."""

from benchmarks.rocketmq_admin import GemingaAdmin
from e2e.amqp.clients import Amqp
from e2e.nsq.client import Nsq
from e2e.rocketmq.clients import Client, bodies

from ..deployment import Deployment


def requeue(server: Deployment, name: str) -> int:
    """Returns the number of earlier deliveries."""
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel()
        delivery = channel.get(f"{name}-amqp")
        channel.basic_reject(delivery.tag, requeue=True)
        channel.await_depth(f"{name}-amqp", 1)
        return int((delivery.properties.headers or {}).get("x-delivery-count", 0))


def write(server: Deployment, name: str) -> None:
    with Amqp(server.addresses["amqp"]) as amqp:
        channel = amqp.channel()
        channel.publish(channel.queue(f"{name}-amqp", x_queue_type="quorum"), b"job")
    assert [requeue(server, name) for _ in range(2)] == [0, 1]
    admin = GemingaAdmin(server.rest)
    admin.group(name, topic := admin.topic(f"{name}-rocketmq"))
    with Client(server.addresses["rocketmq"]) as client:
        client.send(topic, b"hidden")
        consumer = client.consumer(topic, name)
        consumer.hide(*consumer.receive(1), 3000)


def before_kill(server: Deployment, name: str, saved: None) -> None:
    connection = server.enter_context(Nsq(server.addresses["nsq"])).subscribe(f"{name}-nsq", "tail#ephemeral")
    connection.publish(f"{name}-nsq", b"in flight")


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    assert requeue(server, name) == 2
    with Client(server.addresses["rocketmq"]) as client:
        client.send(f"{name}-rocketmq", b"new")
        consumer = client.consumer(f"{name}-rocketmq", name)
        assert bodies(consumer.consume(1) + consumer.poll()) == [b"new"]
    with Nsq(server.addresses["nsq"]) as connection:
        connection.subscribe(f"{name}-nsq", "tail#ephemeral").publish(f"{name}-nsq", b"new")
        assert connection.take(1) == [b"new"]


def after_restart(server: Deployment, name: str, saved: None) -> None:
    assert requeue(server, name) == 3
    with Client(server.addresses["rocketmq"]) as client:
        (message,) = client.consumer(f"{name}-rocketmq", name).consume(1)
        assert (message.body, message.system_properties.delivery_attempt) == (b"hidden", 2)
