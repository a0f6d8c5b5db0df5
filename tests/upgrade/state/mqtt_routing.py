"""An MQTT topic whose number of active partitions has changed, with retained messages and an offline session."""

from e2e.mqtt import routing
from e2e.mqtt.clients import Mqtt

from .. import traffic
from ..deployment import Deployment
from .mqtt_parking import connect

NAMES = [f"sensor/{number}" for number in range(8)]


def publish(mqtt: Mqtt, name: str, payload: bytes) -> None:
    publisher = mqtt.client(login=(f"{name}/main", "none"))
    for topic in NAMES:
        publisher.publish(topic, payload, retain=True)


def write(server: Deployment, name: str) -> None:
    namespace = traffic.create_namespace(server, name)
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        connect(mqtt, name, "offline").subscribe("sensor/#").close()
        publish(mqtt, name, b"one partition")
        routing.change(server.rest, namespace, 2)
        publish(mqtt, name, b"two partitions")


def assert_retained(mqtt: Mqtt, name: str, payload: bytes) -> None:
    assert mqtt.client(login=(f"{name}/main", "none")).subscribe("sensor/#").receive(len(NAMES)) == [payload] * len(NAMES)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    assert routing.stored(server.rest, f"{name}/main")["active"] == 2
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        assert_retained(mqtt, name, b"two partitions")
        publish(mqtt, name, b"new")


def after_restart(server: Deployment, name: str, saved: None) -> None:
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        assert_retained(mqtt, name, b"new")
        client = connect(mqtt, name, "offline")
        messages = [client.message() for _ in range(3 * len(NAMES))]
    for topic in NAMES:
        assert [it.payload for it in messages if it.topic == topic] == [b"one partition", b"two partitions", b"new"]
