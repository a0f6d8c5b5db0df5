"""A client that speaks a protocol or version that its port does not serve gets a line in the log."""

import socket
from contextlib import suppress
from pathlib import Path

from clients.sockets import Socket
from harness.presets import standalone
from harness.server import Server
from harness.waiting import wait_until

OLD_FETCH = bytes.fromhex("0000000e 0001 0000 00000001 0000 00000000")
CASES = [
    ("amqp", b"AMQP\1\1\0\x0a", "AMQP 0-8, 0-9 or 0-10. Use a client for AMQP 0-9-1"),
    ("amqp", b"CONNECT\naccept-version:1.2\n\n\0", "STOMP. Use a client for"),
    ("mqtt", b"\x10\x0c\0\4MQTT\6\2\0\0\0\0", "an unknown version of MQTT. Use MQTT 3.1"),
    ("kafka", OLD_FETCH, "version 0 of Kafka's Fetch. Let the client negotiate"),
    ("kafka", b"\x16\3\1\0\x10" + bytes(16), "TLS. Connect to the protocol's TLS port"),
    ("pulsar", OLD_FETCH, "Kafka. Connect to `kafka_port`"),
    ("nsq", b"GET /ping HTTP/1.1\r\n\r\n", "HTTP. Connect to"),
    ("rocketmq", b"\0\0\1\x3b\1ActiveMQ" + bytes(400), "OpenWire"),
    ("http", b"\0\0\0\x06\0\0\0\2\x08\2\r\n\r\n", "Pulsar. Connect to `pulsar_port`"),
]


def speak(server: Server, port: str, opening: bytes) -> None:
    with Socket(server.address_of(port)) as client, suppress(OSError):
        client.sendall(opening)
        client.shutdown(socket.SHUT_WR)
        client.until_closed()


def test_the_log_says_what_a_client_spoke_at_a_limited_rate(binary: str, protocol_under_test: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, protocol_under_test) as server:
        speak(server, "amqp", b"AMQP\3\1\0\0")
        for port, opening, _ in CASES:
            speak(server, port, b"")
            speak(server, port, opening)
        expected = [f"refused a client that speaks {text}" for *_, text in CASES]
        wait_until(lambda: server.log.read_text().count("refused a client") == len(CASES), "all clients are logged")
        assert [line for line in expected if line not in server.log.read_text()] == []
        for _ in range(200):
            speak(server, "amqp", b"AMQP\1\1\0\x0a")
        assert server.log.read_text().count("speaks AMQP") < 100
