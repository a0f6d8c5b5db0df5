"""Every stored message counts against the storage quota, which refuses a message only when it first arrives."""

import time
from collections.abc import Callable
from random import Random

import pytest
from pika.exceptions import NackError

from benchmarks import remoting as wire
from e2e.amqp.clients import Amqp
from e2e.mqtt.clients import QUOTA_EXCEEDED, Mqtt
from e2e.rocketmq.clients import Client, Refused, bodies
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

DELAY_S = 3


def fill(server: Server, namespace: str, is_refused: Callable[[], bool]) -> None:
    server.rest("POST", f"tenants/{namespace.split('/')[0]}/quota", {"maxStorageBytes": 1})
    wait_until(is_refused, "a new message is refused")


def raises(error: type[Exception], action: Callable[[], object]) -> bool:
    try:
        action()
    except error:
        return True
    return False


def test_delayed_mqtt_messages_count_and_arrive_at_the_quota(secure: Server) -> None:
    role, namespace = secure.tenant_with_quota(maxStorageBytes=100_000)
    usage = f"tenants/{namespace.split('/')[0]}/usage"
    with Mqtt(secure.address_of("mqtt")) as mqtt:
        device = mqtt.client(login=(namespace, token(role))).subscribe("due")
        device.publish(f"$delayed/{DELAY_S}/due", b"due")
        results = [device.try_publish("$delayed/3600/later", bytes(30_000)) for _ in range(6)]
        assert [result == QUOTA_EXCEEDED for result in results] == [False] * 4 + [True] * 2
        assert 120_000 < secure.rest("GET", usage)["storageSize"] < 125_000
        assert device.receive(1) == [b"due"]
        wait_until(lambda: device.try_publish("new", b"x") == QUOTA_EXCEEDED, "a new message is refused")


def test_delayed_mqtt_messages_wait_for_the_publish_rate(secure: Server) -> None:
    role, namespace = secure.tenant_with_quota(publishRateInMsgs=10)
    with Mqtt(secure.address_of("mqtt")) as mqtt:
        device = mqtt.client(login=(namespace, token(role)))
        begun = time.monotonic()
        device.publish("$delayed/3600/later", *[b"x"] * 22)
        assert time.monotonic() - begun > 1


def test_amqp_dead_letters_and_due_messages_arrive_at_the_quota(server: Server) -> None:
    _, namespace = server.tenant_with_quota()
    with Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel(virtual_host=namespace)
        delayed = channel.exchange("x-delayed-message", arguments={"x-delayed-type": "fanout"})
        due = channel.bound(delayed)
        dead = channel.queue()
        source = channel.queue(x_dead_letter_exchange="", x_dead_letter_routing_key=dead)
        channel.publish(source, b"dead")
        channel.publish("", b"due", exchange=delayed, headers={"x-delay": DELAY_S * 1000})
        fill(server, namespace, lambda: raises(NackError, lambda: channel.publish(source, b"new")))
        channel.basic_reject(channel.get(source).tag, requeue=False)
        for queue in (dead, due):
            channel.await_depth(queue, 1)
            with pytest.raises(NackError):
                channel.publish(queue, b"new")
        assert (channel.drain(dead), channel.drain(due)) == ([b"dead"], [b"due"])


def test_rocketmq_dead_letters_due_messages_and_commits_arrive_at_the_quota(server: Server) -> None:
    _, namespace = server.tenant_with_quota()
    with Client(server.address_of("rocketmq"), namespace=namespace) as client:
        client.send("orders", b"dead")
        consumer = client.consumer("orders", "group")
        (failed,) = consumer.receive(1)
        half = client.send_half("payments", b"committed")
        client.send_delayed("reminders", b"due", DELAY_S)
        fill(server, namespace, lambda: raises(Refused, lambda: client.send("orders", b"new")))
        consumer.dead_letter(failed)
        client.end("payments", half)
        for topic, body in (("%DLQ%group", b"dead"), ("payments", b"committed"), ("reminders", b"due")):
            assert bodies(client.consumer(topic, "inspector").consume(1)) == [body]


def test_dead_letters_of_a_queue_in_memory_stop_at_twice_the_quota(server: Server) -> None:
    _, namespace = server.tenant_with_quota(maxStorageBytes=100_000)
    with Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel(virtual_host=namespace)
        dead = channel.queue()
        source = channel.queue(durable=False, x_dead_letter_exchange="", x_dead_letter_routing_key=dead)
        for number in range(1, 6):
            channel.publish(source, bytes(60_000))
            channel.basic_reject(channel.get(source).tag, requeue=False)
            channel.await_depth(dead, min(number, 4))
        time.sleep(1)
        assert channel.depth(dead) == 4
        server.rest("POST", f"tenants/{namespace.split('/')[0]}/quota", {"maxStorageBytes": 1_000_000})
        channel.await_depth(dead, 5)


def test_a_dead_letter_in_a_loop_stops_at_twice_the_quota(server: Server) -> None:
    _, namespace = server.tenant_with_quota(maxStorageBytes=100_000)
    with Amqp(server.address_of("amqp")) as amqp:
        channel = amqp.channel(virtual_host=namespace)
        exchange = channel.exchange("fanout")
        copies = channel.bound(exchange)
        loop = channel.queue(x_dead_letter_exchange=exchange)
        channel.queue_bind(loop, exchange)
        channel.publish(loop, bytes(60_000))
        for number in range(1, 12):
            channel.basic_reject(channel.get(loop).tag, requeue=False)
            channel.await_depth(copies, min(number, 10))
        time.sleep(1)
        assert channel.depth(copies) == 10
        server.rest("POST", f"tenants/{namespace.split('/')[0]}/quota", {"maxStorageBytes": 10_000_000})
        channel.await_depth(copies, 11)


def test_topics_for_dead_letters_have_a_reserve_above_the_topic_limit(server: Server) -> None:
    _, namespace = server.tenant_with_quota(maxTopics=1)
    with Client(server.address_of("rocketmq"), namespace=namespace) as client:
        client.send("orders", b"dead")
        consumer = client.consumer("orders", "group")
        consumer.dead_letter(*consumer.receive(1))
        assert bodies(client.consumer("%DLQ%group", "inspector").consume(1)) == [b"dead"]
        server.rest("PUT", f"persistent/{namespace}/%25DLQ%25wide/partitions", 99)
        for topic in ("%DLQ%other", "other"):
            with pytest.raises(Refused, match="GM-3011"):
                client.send(topic, b"new")


def test_repeated_requests_to_send_a_message_back_stop_at_twice_the_quota(server: Server) -> None:
    server.rest("POST", "tenants/public/quota", {"maxStorageBytes": 100_000})
    topic, group = "orders", "group"
    with wire.Remoting(server.address_of("rocketmq")) as remoting:
        remoting.publish(topic, Random(0).randbytes(60_000))
        (record,) = remoting.read_queue(group, topic, 1)
        fields = {"group": group, "originTopic": topic, "offset": record.log_offset, "delayLevel": -1}
        accepted = [remoting.attempt(wire.SEND_BACK, **fields).code == 0 for _ in range(5)]
        assert accepted == [True] * 3 + [False] * 2
