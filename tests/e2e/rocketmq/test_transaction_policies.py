"""Policies must not make a commit fail after the application's own transaction has succeeded."""

import time

from harness.names import TOPICS, unique
from harness.server import Server

from .clients import Client, bodies, refused


def test_a_half_message_obeys_the_size_limit_of_its_topic(server: Server) -> None:
    topic = unique("small")
    server.rest("PUT", f"{TOPICS}/{topic}")
    server.rest("POST", f"{TOPICS}/{topic}/maxMessageSize", 1000)
    with Client(server.address) as client:
        client.end(topic, client.send_half(topic, bytes(500)))
        with refused("MESSAGE_BODY_TOO_LARGE"):
            client.send_half(topic, bytes(990))


def test_an_open_transaction_does_not_use_up_the_backlog_quota(server: Server) -> None:
    namespace = server.create_tenant(unique("tenant"))
    server.rest("POST", f"namespaces/{namespace}/backlogQuota", {"limitSize": 5000, "policy": "producer_exception"})
    with Client(server.address, namespace=namespace) as client:
        slow = client.send_half("orders", b"slow")
        for _ in range(25):
            client.end("orders", client.send_half("orders", bytes(1000)), "ROLLBACK")
            # The quota is checked periodically.
            time.sleep(0.05)
        client.end("orders", slow)
        assert bodies(client.consumer("orders", "group").consume(1)) == [b"slow"]
