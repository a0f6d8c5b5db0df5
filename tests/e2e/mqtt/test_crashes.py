"""What survives restarts, bundle moves and kills."""

import pytest

from e2e.kafka.clients import pulsar_client
from harness.cluster import Cluster
from harness.names import payloads
from harness.server import Server
from harness.waiting import TIMEOUT_S

from . import kill_scenario, wire
from .clients import Mqtt, will

pytestmark = pytest.mark.slow(1)


def test_state_survives_a_restart(server: Server, topic: str) -> None:
    with Mqtt(server.address) as mqtt:
        mqtt.client("offline", persistent=True).subscribe(topic).close()
        publisher = mqtt.client()
        publisher.publish(topic, *payloads(50), retain=True)
        publisher.publish(f"{topic}/deleted", b"x", b"", retain=True)
        for flags in (0, wire.DUP):
            interrupted = mqtt.raw("interrupted", persistent=True)
            interrupted.publish(topic, b"50", 2, flags=flags)
            interrupted.expect(wire.PUBREC)
            server.restart()
        assert [message.payload for message in mqtt.client("offline", persistent=True).drain(topic)] == payloads(51)
        late = mqtt.client().subscribe(f"{topic}/#")
        assert (late.receive(1), late.drain(f"{topic}/deleted")) == ([b"49"], [])


def test_a_will_is_sent_after_a_crash_without_any_mqtt_client(server: Server, topic: str) -> None:
    with Mqtt(server.address) as mqtt:
        mqtt.client(will=will(topic))
        with pulsar_client(server.url) as client:
            client.subscribe("mqtt", "wills")
        server.restart()
        with pulsar_client(server.url) as client:
            message = client.subscribe("mqtt", "wills").receive(TIMEOUT_S * 1000)
        assert (message.partition_key(), message.data()) == (topic, b"will")


def test_state_above_the_entry_size_limit_survives_a_move(cluster: Cluster, topic: str) -> None:
    large, names = bytes(150_000), [f"{topic}/{number}" for number in range(12)]
    with Mqtt(*cluster.addresses) as mqtt:
        publisher, subscriber = mqtt.client(), mqtt.raw(topic, persistent=True)
        for name in names:
            publisher.publish(name, large, qos=2, retain=True)
        subscriber.subscribe(f"{topic}/+", 2)
        subscriber.delivery()
        cluster.swap_bundles()
        for client in (mqtt.client(topic, persistent=True), mqtt.client().subscribe(f"{topic}/+")):
            messages = [client.message() for _ in names]
            assert {message.topic for message in messages if message.payload == large} == set(names)


@pytest.mark.parametrize("kills", [pytest.param(1, id="one_kill"), pytest.param(10, id="ten_kills", marks=pytest.mark.long)])
def test_moves_and_kills(cluster: Cluster, kills: int) -> None:
    with Mqtt(*cluster.addresses) as mqtt:
        kill_scenario.run(cluster, mqtt, kills)
