"""MQTT and AMQP meet at `amq.topic`."""

from collections.abc import Iterator
from typing import Any

import pika
import pytest

from benchmarks import rabbitmq
from e2e.mqtt.clients import Mqtt
from harness.names import payloads, unique
from harness.ports import free_port
from harness.security import token
from harness.server import Server

from .clients import ACCESS_REFUSED, Amqp, Channel

PROPERTY = "namespaces/public/default/property/mqtt.amqp-bridge/true"


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "amqp mqtt"


@pytest.fixture(scope="module")
def ports(request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    if is_reference:
        with rabbitmq.standalone(tmp_path_factory.mktemp("rabbitmq"), True, port := free_port()) as service:
            yield [service.address, f"127.0.0.1:{port}"]
    else:
        (server := request.getfixturevalue("server")).rest("PUT", PROPERTY)
        yield [server.address, server.address_of("mqtt")]


@pytest.fixture
def channel(ports: list[str]) -> Iterator[Channel]:
    with Amqp(ports[0]) as amqp:
        yield amqp.channel()


@pytest.fixture
def mqtt(ports: list[str]) -> Iterator[Mqtt]:
    with Mqtt(ports[1]) as clients:
        yield clients


def test_from_mqtt_to_a_queue(channel: Channel, mqtt: Mqtt) -> None:
    root = unique("site")
    queue, device = channel.bound("amq.topic", f"{root}.#"), mqtt.client().subscribe(f"{root}/#")
    properties = {"ContentType": "text/plain", "CorrelationData": b"7", "ResponseTopic": "a/b", "UserProperty": [("k", "v")]}
    device.publish(f"{root}/a/b", *payloads(20), **properties)
    first = channel.get(queue)
    assert (first.method.exchange, first.method.routing_key) == ("amq.topic", f"{root}.a.b")
    assert (first.properties.content_type, first.properties.correlation_id, first.properties.delivery_mode) == (
        "text/plain",
        "7",
        2,
    )
    assert first.properties.headers == {"k": "v", "x-reply-to-topic": "a.b"}
    assert [first.body, *channel.drain(queue)] == payloads(20) == [it.payload for it in device.drain(f"{root}/a/b")]


def test_a_full_queue_does_not_disconnect_a_publisher_without_acknowledgements(channel: Channel, mqtt: Mqtt) -> None:
    root = unique("site")
    queue, device = channel.bound("amq.topic", f"{root}.a", x_max_length=1, x_overflow="reject-publish"), mqtt.client()
    device.publish(f"{root}/a", *payloads(3), qos=0)
    device.publish(f"{root}/b", b"still connected")
    channel.await_depth(queue, 1)
    assert channel.get(queue).body == payloads(1)[0]


def test_from_amqp_to_an_offline_session(channel: Channel, mqtt: Mqtt) -> None:
    root, name = unique("site"), unique("device")
    mqtt.client(name, persistent=True).subscribe(f"{root}/+").close()
    queue, front = channel.bound("amq.topic", f"{root}.#"), channel.exchange("fanout")
    channel.exchange_bind("amq.topic", front)
    properties: dict[str, Any] = {
        "content_type": "text/plain",
        "correlation_id": "7",
        "headers": {"k": "v", "x-reply-to-topic": "a.b"},
    }
    channel.publish(f"{root}.a", *payloads(20), exchange=front, delivery_mode=2, **properties)
    messages = mqtt.client(name, persistent=True).drain(f"{root}/a")
    assert [it.payload for it in messages] == payloads(20) == channel.drain(queue)[:20]
    first = messages[0].properties
    assert (first.ContentType, first.CorrelationData, first.ResponseTopic, first.UserProperty) == (
        "text/plain",
        b"7",
        "a/b",
        [("k", "v")],
    )


def test_of_the_system_topics_only_the_state_of_a_bridge_passes(binary: str, channel: Channel, mqtt: Mqtt) -> None:
    name = unique("bridge")
    watcher = mqtt.client().subscribe(f"$SYS/broker/+/{name}/state")
    for kind in ("forged", "connection"):
        channel.publish(f"$SYS.broker.{kind}.{name}.state", kind.encode(), exchange="amq.topic")
    assert watcher.receive(1) == [b"connection"]


def test_it_is_off_by_default_and_closed_to_restricted_devices(secure: Server) -> None:
    secure.rest("POST", "namespaces/public/default/permissions/device", ["produce", "consume"])
    acl = {"resource": "mqtt-topic", "name": "%c/#", "role": "device", "operation": "all"}
    secure.rest("POST", "namespaces/public/default/acls", [acl])
    with Amqp(secure.address) as amqp, Mqtt(secure.address_of("mqtt")) as mqtt:
        app, device = (amqp.channel(credentials=pika.PlainCredentials("any", token(role))) for role in ("app", "device"))
        queue = app.bound("amq.topic", "#")
        mqtt.client(login=("any", token("app"))).publish("a", b"unbridged")
        secure.rest("PUT", PROPERTY)
        mqtt.client(login=("any", token("app"))).publish("a", b"bridged")
        assert app.drain(queue) == [b"bridged"]
        with device.refused(ACCESS_REFUSED):
            device.bound("amq.topic", "#")
        with device.refused(ACCESS_REFUSED):
            device.publish("a", b"x", exchange="amq.topic")
        with device.refused(ACCESS_REFUSED):
            device.queue(x_dead_letter_exchange="amq.topic")
        secure.rest("POST", "namespaces/public/default/acls", [acl | {"name": "#"}])
        device.publish("a", b"allowed", exchange="amq.topic")
        assert app.drain(queue) == [b"allowed"]


@pytest.mark.only_geminga
def test_a_long_topic_name_arrives_in_a_header(channel: Channel, mqtt: Mqtt) -> None:
    first = unique("long")
    queue = channel.bound("amq.topic", f"{first}.#")
    mqtt.client().publish(f"{first}/{'x' * 300}", b"payload")
    assert channel.get(queue).properties.headers["x-key"] == f"{first}.{'x' * 300}"
