"""Messages that were copied from the log into the state of an offline MQTT session and of a shared subscription."""

from e2e.mqtt.clients import Client, Mqtt
from harness.names import payloads
from harness.waiting import wait_until

from .. import traffic
from ..deployment import Deployment

FILTERS = {"device": "commands", "worker": "$share/workers/commands"}


def connect(mqtt: Mqtt, name: str, client_id: str) -> Client:
    return mqtt.client(client_id, persistent=True, login=(f"{name}/main", "none"), SessionExpiryInterval=86_400)


def write(server: Deployment, name: str) -> None:
    namespace = traffic.create_namespace(server, name)
    server.rest("PUT", f"persistent/{namespace}/mqtt/partitions", 1)
    server.rest("PUT", f"namespaces/{namespace}/property/mqtt.offline-hold-seconds/86400")
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        for client_id, topic_filter in FILTERS.items():
            connect(mqtt, name, client_id).subscribe(topic_filter).close()
        publisher = connect(mqtt, name, "publisher")
        publisher.publish("commands", b"first", b"second")
        publisher.publish("telemetry", *payloads(100))


def before_kill(server: Deployment, name: str, saved: None) -> None:
    path = f"persistent/{name}/main/mqtt-partition-0/stats"
    wait_until(lambda: server.rest("GET", path)["subscriptions"]["__mqtt"]["msgBacklog"] <= 1, "the messages are parked", 120)


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        connect(mqtt, name, "publisher").publish("commands", b"new")
        assert connect(mqtt, name, "device").receive(3) == [b"first", b"second", b"new"]


def after_restart(server: Deployment, name: str, saved: None) -> None:
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        assert connect(mqtt, name, "worker").receive(3) == [b"first", b"second", b"new"]
