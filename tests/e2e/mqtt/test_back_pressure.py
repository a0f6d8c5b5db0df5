"""A default Paho client that answers each message on the same connection, while its publishes are held back."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion

from harness.names import payloads, unique
from harness.ports import host_and_port
from harness.server import Server
from harness.waiting import wait_until

from .clients import QUOTA_EXCEEDED, Mqtt

REQUESTS = payloads(300)


@contextmanager
def worker(mqtt: Mqtt, login: tuple[str, str], topic: str, qos: int, padding: int) -> Iterator[list[bytes]]:
    """Resumes the session that is named after the topic, and yields the requests so far. Paho reconnects by itself."""
    client, received = paho.Client(CallbackAPIVersion.VERSION2, topic, clean_session=False), []

    def answer(_client: Any, _data: Any, message: Any) -> None:
        client.publish(f"{topic}/answers", message.payload + bytes(padding), qos)
        received.append(message.payload)

    client.on_message = answer
    client.username_pw_set(*login)
    client.connect(*host_and_port(next(mqtt.addresses)))
    client.loop_start()
    try:
        yield received
    finally:
        client.disconnect()
        client.loop_stop()


def queue_requests(mqtt: Mqtt, login: tuple[str, str], topic: str) -> None:
    mqtt.client(topic, 4, persistent=True, login=login).subscribe(topic).close()
    mqtt.client(login=login).publish(topic, *REQUESTS)


@pytest.mark.parametrize("qos", [0, 1])
def test_a_publish_rate_only_delays_a_worker(
    request: pytest.FixtureRequest, topology: str, mqtt: Mqtt, topic: str, qos: int
) -> None:
    """With QoS 0, Paho sends megabytes ahead of its acknowledgements."""
    login = ("public/default", "none")
    if topology == "standalone":
        server = request.getfixturevalue("server")
        login = (server.create_tenant(unique("tenant")), "none")
        rate = {"publishThrottlingRateInMsg": -1, "publishThrottlingRateInByte": 5_000_000}
        server.rest("POST", f"namespaces/{login[0]}/publishRate", rate)
    queue_requests(mqtt, login, topic)
    listener = mqtt.client(login=login).subscribe(f"{topic}/answers")
    with worker(mqtt, login, topic, qos, 70_000) as received:
        assert [answer.rstrip(b"\0") for answer in listener.receive(len(REQUESTS))] == REQUESTS
        assert received == REQUESTS


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_a_worker_empties_its_queue_at_a_backlog_quota(server: Server, topic: str, qos: int, long: bool) -> None:
    namespace = server.create_tenant(unique("tenant"))
    path, login = f"namespaces/{namespace}", (namespace, "none")
    server.rest("PUT", f"persistent/{namespace}/mqtt/partitions", 1)

    def queued() -> int:
        return sum(session["pending"] + session["inFlight"] for session in server.rest("GET", f"{path}/mqttSessions"))

    with Mqtt(server.address) as mqtt:
        queue_requests(mqtt, login, topic)
        listener = mqtt.client(login=login).subscribe(f"{topic}/answers")
        listener.publish("filler", bytes(500_000))
        server.rest("POST", f"{path}/backlogQuota", {"limitSize": 400_000, "policy": "producer_request_hold"})
        wait_until(lambda: listener.try_publish("filler", b"") == QUOTA_EXCEEDED, "the quota is reached")
        with worker(mqtt, login, topic, qos, 0) as received:
            wait_until(lambda: queued() == 0, "all requests are acknowledged")
            assert received == REQUESTS
            if qos > 0:
                # The log keeps acknowledged messages for 30 s.
                if not long:
                    server.rest("DELETE", f"{path}/backlogQuota")
                wait_until(listener.events["message"].qsize, "the quota is lifted", 120)
                assert listener.receive(len(REQUESTS)) == REQUESTS
