"""Sessions in the REST API, the CLI, the console and the metrics, through each of two brokers."""

from pathlib import Path

from e2e.views import MARKUP_NAME, assert_shown, delete, listed
from harness.cluster import BROKERS, Cluster
from harness.names import payloads
from harness.presets import cluster_up, standalone
from harness.waiting import wait_until

from . import wire
from .clients import Mqtt


def test_a_session_is_shown_and_deleted(stable_cluster: Cluster, mqtt: Mqtt, topic: str) -> None:
    device = mqtt.raw(MARKUP_NAME, persistent=True)
    device.subscribe(topic, 1)
    session = listed(stable_cluster, "mqttSessions", MARKUP_NAME)
    assert (session["address"], session["expirySeconds"]) == (f"127.0.0.1:{device.getsockname()[1]}", 86_400)
    device.sendall(wire.packet(wire.DISCONNECT))
    device.until_closed()
    mqtt.client().publish(topic, *payloads(77))
    wait_until(lambda: listed(stable_cluster, "mqttSessions", MARKUP_NAME)["pending"] == 77, "the messages are queued")
    assert_shown(stable_cluster, "sessions", "77")
    connected = mqtt.client(MARKUP_NAME, persistent=True)
    delete(stable_cluster, "sessions")
    connected.await_disconnect()
    assert not listed(stable_cluster, "mqttSessions", MARKUP_NAME)
    assert not mqtt.client(MARKUP_NAME, persistent=True).session_present


def test_a_deleted_namespace_starts_again_empty(stable_cluster: Cluster, mqtt: Mqtt, topic: str) -> None:
    path = "/admin/v2/namespaces/public/temporary"
    for broker in BROKERS:
        stable_cluster.rest(broker, "PUT", path)
        client = mqtt.client("device", persistent=True, login=("public/temporary", "none"))
        assert (client.session_present, client.subscribe(topic).drain(topic)) == (False, [])
        client.publish(topic, b"x", retain=True)
        stable_cluster.rest(broker, "DELETE", "/admin/v2/persistent/public/temporary/mqtt/partitions?force=true")
        stable_cluster.rest(broker, "DELETE", path)
        client.await_disconnect()


def test_the_default_namespace_is_configurable(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "mqtt", "--mqtt-namespace=shop/main") as server, Mqtt(server.address) as mqtt:
        namespace = server.create_tenant("shop")
        assert mqtt.client(mqtt.client(persistent=True).name, persistent=True, login=(namespace, "none")).session_present


def test_metrics(stable_cluster: Cluster, mqtt: Mqtt) -> None:
    clients = [mqtt.client() for _ in range(4)]
    wait_until(lambda: sum(stable_cluster.metric("geminga_mqtt_connections")) == 4, "each connection is counted once")
    for client in clients:
        client.crash()
    wait_until(lambda: sum(stable_cluster.metric("geminga_mqtt_connections")) == 0, "no connection is counted")


def test_cluster_up_opens_an_mqtt_port(binary: str, etcd: str, tmp_path: Path, topic: str) -> None:
    with cluster_up(binary, tmp_path, "mqtt") as address, Mqtt(address) as mqtt:
        assert mqtt.client().drain(topic) == []
