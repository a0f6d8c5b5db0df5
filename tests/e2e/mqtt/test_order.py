"""The order of a client's messages across topic names."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.cluster import BROKERS
from harness.names import payloads, unique

from . import routing
from .clients import Client, Mqtt, will

COUNT = 300


@pytest.fixture(scope="module", autouse=True)
def several_partitions(request: pytest.FixtureRequest, topology: str) -> None:
    """One partition would have the order by itself."""
    if topology == "standalone":
        routing.request(request.getfixturevalue("server").rest, "public/default", 4)
    elif topology != "reference":
        cluster = request.getfixturevalue("stable_cluster")
        routing.request(lambda method, path: cluster.rest(BROKERS[0], method, f"/admin/v2/{path}"), "public/default", 4)


def publish_over_many_names(client: Client, root: str, qos: int) -> list[bytes]:
    sent = [f"{client.name} {number}".encode() for number in range(COUNT)]
    for number, payload in enumerate(sent):
        client.paho.publish(f"{root}/{number * number % 17}", payload, qos)
    assert all(not client.next("publish")[1].is_failure for _ in sent)
    return sent


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_each_publisher_keeps_its_order(mqtt: Mqtt, topic: str, qos: int) -> None:
    subscriber, publishers = mqtt.client().subscribe(f"{topic}/#", qos), [mqtt.client() for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        sent = list(pool.map(lambda client: publish_over_many_names(client, topic, qos), publishers))
    received = subscriber.receive(3 * COUNT)
    assert [[it for it in received if it in set(own)] for own in sent] == sent


def test_an_offline_session_gets_that_order(mqtt: Mqtt, topic: str) -> None:
    mqtt.client(name := unique("host"), persistent=True).subscribe(f"{topic}/#").close()
    sent = publish_over_many_names(mqtt.client(), topic, 1)
    assert mqtt.client(name, persistent=True).receive(COUNT) == sent


def test_the_next_connection_and_the_will_follow_all_messages(binary: str, mqtt: Mqtt, topic: str) -> None:
    """In Mosquitto, a new connection can cut off the packets of the previous one."""
    subscriber, name = mqtt.client().subscribe(f"{topic}/#", 0), unique("node")
    for number in range(5):
        node, batch = mqtt.client(name, will=will(f"{topic}/death")), payloads(40, 40 * number)
        for nth, payload in enumerate(batch):
            node.paho.publish(f"{topic}/{nth}", payload, 0)
        assert all(node.next("publish") for _ in batch)
        assert subscriber.receive(1) == batch[:1]
        mqtt.client(name).publish(f"{topic}/birth", b"birth", qos=0)
        assert subscriber.receive(41) == [*batch[1:], b"will", b"birth"]
