"""A delayed MQTT message, client events, filters that have their own rows, and a row that the cursor log stores in parts."""

import json

from e2e.mqtt.clients import Client, Mqtt

from .. import traffic
from ..deployment import Deployment

FILTERS = [f"factory/building-7/line-{number:03}/+/temperature" for number in range(200)]
LARGE = b"0123456789" * 10_000


def connect(mqtt: Mqtt, name: str, client_id: str) -> Client:
    return mqtt.client(client_id, persistent=True, login=(f"{name}/main", "none"), SessionExpiryInterval=86_400)


def write(server: Deployment, name: str) -> None:
    server.rest("PUT", f"persistent/{traffic.create_namespace(server, name)}/mqtt/partitions", 1)
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        connect(mqtt, name, "watcher").subscribe("$SYS/brokers/+/clients/crashed/+").close()
        connect(mqtt, name, "timer").subscribe("$queue/due").close()
        gateway = connect(mqtt, name, "gateway")
        for topic_filter in FILTERS:
            gateway.subscribe(topic_filter)
        gateway.publish("large", LARGE, retain=True)
        gateway.publish("$delayed/3000/due", b"old")


def before_kill(server: Deployment, name: str, saved: None) -> None:
    """The event for the end of this connection is stored like a will."""
    connect(server.enter_context(Mqtt(server.addresses["mqtt"])), name, "crashed")


def assert_subscribed(mqtt: Mqtt, name: str, payload: bytes) -> None:
    gateway = connect(mqtt, name, "gateway")
    for topic_filter in (FILTERS[0], FILTERS[-1]):
        gateway.publish(topic_filter.replace("+", "a"), payload)
        # The previous run may have stopped before it had stored the acknowledgements.
        while gateway.receive(1) != [payload]:
            pass
    is_intact = mqtt.client(login=(f"{name}/main", "none")).subscribe("large").receive(1) == [LARGE]
    assert is_intact, "the retained message differs"


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        assert_subscribed(mqtt, name, b"new")
        connect(mqtt, name, "publisher").publish("due", b"new")


def after_restart(server: Deployment, name: str, saved: None) -> None:
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        assert_subscribed(mqtt, name, b"last")
        assert connect(mqtt, name, "timer").receive(2) == [b"new", b"old"]
        connected, ended = map(json.loads, connect(mqtt, name, "watcher").receive(2))
        assert (connected["clientid"], ended["reason"]) == ("crashed", "server_shutting_down")
