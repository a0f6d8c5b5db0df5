"""A Pulsar producer's delivery time holds for the work queues of AMQP, Kafka and MQTT."""

import time
from collections.abc import Iterator
from contextlib import closing

import pulsar
import pytest
from pika.exceptions import ChannelClosedByBroker

from e2e.amqp.clients import Amqp, Channel
from e2e.kafka.clients import Kafka, acquire, unique
from e2e.mqtt.clients import Client, Mqtt
from harness import tools
from harness.names import TOPICS
from harness.server import Server

HOUR = 3600
# MQTT takes the key as the topic name.
KEY = "jobs"


def send(server: Server, topic: str, **delays: int) -> int:
    """Sends each name as a message with its delay in seconds. Returns the time from which the delays count."""
    with closing(pulsar.Client(server.url)) as client:
        producer = client.create_producer(topic, batching_enabled=False)
        now = int(time.time())
        for body, seconds in delays.items():
            producer.send(body.encode(), partition_key=KEY, deliver_at=(now + seconds) * 1000 if seconds else None)
    return now


@pytest.fixture
def channel(server: Server) -> Iterator[Channel]:
    with Amqp(server.address_of("amqp")) as amqp:
        yield amqp.channel()


def test_an_amqp_queue_waits_also_after_a_reload(server: Server, channel: Channel) -> None:
    queue = channel.queue()
    start = send(server, queue, late=HOUR, now=0, soon=3)
    assert channel.get(queue, auto_ack=True).body == b"now"
    channel.depth(queue)
    server.rest("PUT", f"{TOPICS}/{queue}/unload")
    channel.consume(queue)
    [delivery] = channel.receive(1)
    assert time.time() >= start + 3
    assert (delivery.body, delivery.method.redelivered) == (b"soon", False)
    assert channel.depth(queue) == 0


def test_a_purge_removes_delayed_messages(server: Server, channel: Channel) -> None:
    queue = channel.queue()
    send(server, queue, late=HOUR, held=0)
    held = channel.get(queue)
    assert channel.queue_purge(queue).method.message_count == 1
    assert held.body == b"held"
    assert [it["msgBacklog"] for it in server.rest("GET", f"{TOPICS}/{queue}/stats")["subscriptions"].values()] == [1]


def test_a_queue_with_a_delayed_message_is_not_empty(server: Server, channel: Channel) -> None:
    queue = channel.queue()
    send(server, queue, late=HOUR)
    [listed] = server.rest("GET", f"namespaces/public/default/amqpQueues?from={queue}&limit=1")
    assert (listed["ready"], listed["delayed"]) == (0, 1)
    [stats] = server.rest("GET", f"{TOPICS}/{queue}/stats")["subscriptions"].values()
    assert (stats["msgDelayed"], stats["msgBacklogNoDelayed"]) == (1, 0)
    assert "holds back 1 message" in tools.output(server.binary, "admin", "explain", "--queue", queue, "--http", server.http)
    with pytest.raises(ChannelClosedByBroker, match="406"):
        channel.queue_delete(queue, if_empty=True)


def test_the_policy_turns_delays_off(server: Server, channel: Channel) -> None:
    queue = channel.queue()
    server.rest("POST", f"{TOPICS}/{queue}/delayedDelivery", {"active": False, "tickTime": 1000})
    send(server, queue, late=HOUR)
    assert channel.get(queue).body == b"late"


def test_a_share_group_waits(server: Server) -> None:
    with Kafka(server.address_of("kafka")) as kafka:
        topic = kafka.topic()
        member = kafka.share_member(kafka.configure_group(unique("group"), share_auto_offset_reset="earliest"), topic)
        start = send(server, topic, late=HOUR, now=0, soon=3)
        assert [(it.value(), it.delivery_count()) for it in acquire(member, 2)] == [(b"now", 1), (b"soon", 1)]
        assert time.time() >= start + 3


def mqtt_member(mqtt: Mqtt, name: str) -> Client:
    return mqtt.client(name, persistent=True).subscribe(f"$share/{name}/{KEY}")


def test_an_mqtt_shared_subscription_waits_also_after_a_restart(server: Server) -> None:
    name = unique("group")
    with Mqtt(server.address_of("mqtt")) as mqtt:
        member = mqtt_member(mqtt, name)
        plain = mqtt.client().subscribe(KEY)
        start = send(server, "mqtt", late=HOUR, soon=3, now=0)
        assert sorted(plain.receive(3)) == [b"late", b"now", b"soon"]
        assert sorted(member.receive(2)) == [b"now", b"soon"]
        assert time.time() >= start + 3
    start = send(server, "mqtt", later=4)
    server.restart()
    with Mqtt(server.address_of("mqtt")) as mqtt:
        member = mqtt_member(mqtt, name)
        while (body := member.message().payload) != b"later":
            assert body != b"late"
        assert time.time() >= start + 4


def test_the_policy_turns_delays_off_for_mqtt(server: Server) -> None:
    policy = "namespaces/public/default/delayedDelivery"
    server.rest("POST", policy, {"active": False, "tickTime": 1000})
    try:
        with Mqtt(server.address_of("mqtt")) as mqtt:
            member = mqtt_member(mqtt, unique("group"))
            send(server, "mqtt", late=HOUR)
            assert member.receive(1) == [b"late"]
    finally:
        server.rest("DELETE", policy)
