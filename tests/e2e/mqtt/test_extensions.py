"""`$SYS/`, `$delayed/` and `$queue/`."""

import json
import time
from contextlib import closing

import pulsar

from harness.names import payloads, unique
from harness.server import Server
from harness.waiting import wait_until

from .clients import NAME_INVALID, NOT_AUTHORIZED, Client, Mqtt, will


def watch(mqtt: Mqtt, name: str, watcher: str | None = None) -> Client:
    return mqtt.client(watcher, persistent=True).subscribe(f"$SYS/brokers/+/clients/{name}/+")


def events(watcher: Client, count: int) -> list[str]:
    messages = [watcher.message() for _ in range(count)]
    return [json.loads(it.payload).get("reason", it.topic.rpartition("/")[2]) for it in messages]


def test_statistics(mqtt: Mqtt, topic: str) -> None:
    for _ in range(3):
        mqtt.client().subscribe(topic).publish(topic, b"x")
    least = {"clients/connected": 4, "clients/total": 4, "subscriptions/count": 4, "publish/messages/received": 3}
    watcher, values = mqtt.client().subscribe("$SYS/broker/#"), {"": b""}
    while any(int(values.get(name, 0)) < count for name, count in least.items()) or "uptime" not in values:
        message = watcher.message()
        values[message.topic.removeprefix("$SYS/broker/")] = message.payload
    assert values["uptime"].endswith(b" seconds") and b" version " in values["version"]


def test_events_come_in_order(binary: str, mqtt: Mqtt) -> None:
    watcher = watch(mqtt, name := unique("device"))
    # The other brokers learn of the first subscription a moment later.
    probe = watch(mqtt, "probe")
    wait_until(lambda: mqtt.client("probe") and not probe.events["message"].empty(), "events are on")
    mqtt.client(name).close()
    fields = json.loads(watcher.message().payload)
    assert (fields["clientid"], fields["proto_ver"], fields["ipaddress"], fields["clean_start"]) == (name, 5, "127.0.0.1", True)
    assert events(watcher, 1) == ["normal"]
    mqtt.client(name)
    mqtt.client(name).crash()
    assert events(watcher, 4) == ["connected", "takenover", "connected", "tcp_closed"]


def test_a_delayed_message_waits(binary: str, mqtt: Mqtt, topic: str) -> None:
    client, start = mqtt.client().subscribe(f"{topic}/#", 2), time.time()
    client.publish(topic, b"now")
    for number, payload in enumerate(payloads(20)):
        client.paho.publish(f"$delayed/1/{topic}/{number}", payload, 2)
    assert not any(client.next("publish")[1].is_failure for _ in range(20))
    assert client.receive(21) == [b"now", *payloads(20)] and time.time() - start >= 1
    assert client.try_publish(f"$delayed/soon/{topic}", b"x") == NAME_INVALID


def test_a_client_may_publish_the_state_of_a_bridge(mqtt: Mqtt, topic: str, version: int) -> None:
    state = f"$SYS/broker/connection/{topic}/state"
    watcher = mqtt.client().subscribe(state)
    bridge = mqtt.client(version=version, will=will(state))
    bridge.publish(state, b"1")
    assert watcher.receive(1) == [b"1"]
    bridge.crash()
    assert watcher.message().topic == state


def test_a_queue_is_a_shared_subscription(binary: str, mqtt: Mqtt, topic: str) -> None:
    members = [mqtt.client().subscribe(f"$queue/{topic}") for _ in range(2)]
    mqtt.client().publish(topic, *payloads(10))
    wait_until(lambda: sum(it.events["message"].qsize() for it in members) == 10, "all messages have arrived")
    assert sorted(it for member in members for it in member.receive(member.events["message"].qsize())) == sorted(payloads(10))
    assert members[0].unsubscribe(f"$queue/{topic}") == [0]


def test_events_and_delayed_messages_outlast_a_crash(server: Server, topic: str) -> None:
    name, watcher = unique("device"), unique("watcher")
    with Mqtt(server.address) as mqtt:
        watch(mqtt, name, watcher).subscribe(topic).close()
        online = watch(mqtt, name)
        device = mqtt.client(name)
        # An event is published in the background, so after a crash it could follow the delayed message.
        assert events(online, 1) == ["connected"]
        device.publish(f"$delayed/2/{topic}", b"later")
        server.restart()
    with Mqtt(server.address) as mqtt:
        connected, delayed, ended = mqtt.client(watcher, persistent=True).receive(3)
        assert (json.loads(connected)["clientid"], delayed, json.loads(ended)["reason"]) == (
            name,
            b"later",
            "server_shutting_down",
        )


def test_no_client_can_forge_an_event(server: Server) -> None:
    with Mqtt(server.address) as mqtt, closing(pulsar.Client(server.url)) as client:
        watcher = mqtt.client().subscribe("$SYS/forged").subscribe("genuine")
        assert watcher.try_publish("$SYS/forged", b"x") == NOT_AUTHORIZED
        producer = client.create_producer("mqtt-partition-0")
        for key in ("$SYS/forged", "genuine"):
            producer.send(b"x", partition_key=key)
        assert watcher.message().topic == "genuine"


def test_without_the_extensions_the_names_are_ordinary(server: Server) -> None:
    namespace = server.create_tenant(unique("tenant"))
    server.rest("PUT", f"namespaces/{namespace}/property/mqtt.extensions/false")
    with Mqtt(server.address) as mqtt:
        client = mqtt.client(login=(namespace, "any"))
        for name in ("$SYS/broker/uptime", "$delayed/60/a", "$queue/a"):
            client.subscribe(name).publish(name, b"x")
            assert client.message().topic == name
