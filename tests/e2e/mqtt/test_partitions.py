"""The number of partitions that take messages, and its change while clients are connected."""

from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError

import pytest

from harness.names import unique
from harness.server import Server

from . import routing, wire
from .clients import Client, Mqtt

NAMES = [f"sensor/{number}" for number in range(16)]


@pytest.fixture
def namespace(server: Server) -> str:
    return server.create_tenant(unique("fleet"))


def used_partitions(server: Server, namespace: str) -> int:
    stats = server.rest("GET", f"persistent/{namespace}/mqtt/partitioned-stats")["partitions"]
    return sum(partition["msgInCounter"] > 0 for partition in stats.values())


def retained(client: Client, topic_filter: str, count: int) -> dict[str, bytes]:
    client.subscribe(topic_filter)
    return {message.topic: message.payload for message in (client.message() for _ in range(count))}


@pytest.mark.needs_bookies
def test_a_new_namespace_uses_one_partition_and_grows_without_a_disconnect(server: Server, namespace: str) -> None:
    with Mqtt(server.address) as mqtt, ThreadPoolExecutor() as pool:
        login = (namespace, "none")
        mqtt.client("offline", persistent=True, login=login).subscribe("sensor/#").close()
        subscriber = mqtt.client(login=login).subscribe("sensor/#")
        # The publishers alternate, so only the order per name relates their messages.
        publishers = [mqtt.client(login=login) for _ in range(2)]
        sent: dict[str, list[bytes]] = {name: [] for name in NAMES}

        def publish_round() -> None:
            for name, payloads in sent.items():
                payloads.append(b"%d" % len(payloads))
                publishers[len(payloads) % 2].publish(name, payloads[-1])

        publish_round()
        assert used_partitions(server, namespace) == 1
        for active in (4, 2):
            change = pool.submit(routing.change, server.rest, namespace, active)
            while not change.done():
                publish_round()
            change.result()
            publish_round()
        assert used_partitions(server, namespace) == 4
        for client in (subscriber, mqtt.client("offline", persistent=True, login=login)):
            messages = [client.message() for _ in range(sum(map(len, sent.values())))]
            assert {name: [it.payload for it in messages if it.topic == name] for name in NAMES} == sent


def test_retained_messages_follow_their_names(server: Server, namespace: str) -> None:
    login = (namespace, "none")
    routing.request(server.rest, namespace, 4)
    with Mqtt(server.address) as mqtt:
        publisher = mqtt.client(login=login)
        for name in NAMES:
            publisher.publish(name, b"old", retain=True)
        assert used_partitions(server, namespace) == 4
        # This subscriber has had only the first of the retained messages.
        with wire.Connection(server.address, 5, login) as slow:
            slow.login("slow", persistent=True, properties=b"\x21\x00\x01")
            slow.subscribe("sensor/#", 1)
            slow.delivery()
        routing.change(server.rest, namespace, 1)
        resumed = mqtt.client("slow", persistent=True, login=login)
        missing = set(NAMES)
        while missing:
            missing.discard(resumed.message().topic)

        expected = dict.fromkeys(NAMES[8:], b"old") | dict.fromkeys(NAMES[4:8], b"new")
        for name in NAMES[:8]:
            publisher.publish(name, expected.get(name, b""), retain=True)
        routing.change(server.rest, namespace, 3)
    server.restart()
    with Mqtt(server.address) as mqtt:
        client = mqtt.client(login=login)
        assert retained(client, "sensor/#", len(expected)) == expected
        assert client.drain(*NAMES[:4]) == []
        for name, payload in expected.items():
            assert retained(mqtt.client(login=login), name, 1) == {name: payload}


@pytest.mark.needs_bookies
@pytest.mark.parametrize("value", ["0", "5", "many"])
def test_an_impossible_number_is_refused(server: Server, namespace: str, value: str) -> None:
    with Mqtt(server.address) as mqtt:
        mqtt.client(login=(namespace, "none"))
    with pytest.raises(HTTPError) as refusal:
        server.rest("PUT", f"namespaces/{namespace}/property/mqtt.active-partitions/{value}")
    assert b"from 1 to 4" in refusal.value.read()


def test_only_the_broker_changes_the_routing(server: Server, namespace: str) -> None:
    with Mqtt(server.address) as mqtt:
        mqtt.client(login=(namespace, "none"))
    path = f"persistent/{namespace}/mqtt/properties"
    for request in (("PUT", path, {"mqtt.routing": "{}"}), ("DELETE", f"{path}?key=mqtt.routing")):
        with pytest.raises(HTTPError) as refusal:
            server.rest(*request)
        assert b"mqtt.active-partitions" in refusal.value.read()


def test_a_newer_retained_message_does_not_replace_an_unacknowledged_one(server: Server, namespace: str) -> None:
    login = (namespace, "none")
    routing.request(server.rest, namespace, 4)
    with Mqtt(server.address) as mqtt:
        publisher = mqtt.client(login=login)
        for name in NAMES:
            publisher.publish(name, b"0", retain=True)
        with wire.Connection(server.address, 5, login) as slow:
            slow.login("slow", persistent=True)
            slow.subscribe("sensor/#", 1)
            assert {slow.delivery().topic for _ in NAMES} == set(NAMES)
        for name in NAMES:
            publisher.publish(name, b"1", b"2", retain=True)
        routing.change(server.rest, namespace, 1)
        resumed = mqtt.client("slow", persistent=True, login=login)
        assert resumed.receive(2 * len(NAMES)) == [b"1", b"2"] * len(NAMES)
