"""Pulsar's chunked and encrypted messages, as the readers of the other protocols get them."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pulsar
import pytest

from e2e.mqtt.clients import Mqtt
from harness.names import TOPICS
from harness.security import write_key
from harness.server import Server
from harness.waiting import wait_until

from .test_all_pairs import PROTOCOLS, TOPIC, Clients

PARTITION = f"{TOPICS}/{TOPIC}-partition-0"
LARGE = random.Random(1).randbytes(200_000)


@pytest.fixture
def server(binary: str, tmp_path: Path) -> Iterator[Server]:
    """The chunks of a large message are in several ledgers."""
    (tmp_path / "config.toml").write_text('[broker.service]\nmax_message_size = "64KiB"\nledger_entries = 2\n')
    with Server(binary, tmp_path / "data", tmp_path / "config.toml", ports=[*PROTOCOLS, "http"]) as running:
        running.rest("PUT", f"{TOPICS}/{TOPIC}/partitions", 1)
        yield running


def send(server: Server, body: bytes, **options: Any) -> None:
    with closing(pulsar.Client(server.url)) as client:
        client.create_producer(TOPIC, batching_enabled=False, **options).send(body, partition_key="key")


def backlogs(server: Server) -> dict[str, int]:
    subscriptions = server.rest("GET", f"{PARTITION}/stats")["subscriptions"]
    return {name: it["msgBacklog"] for name, it in subscriptions.items() if not name.startswith(("__mqtt", "__unreadable"))}


@pytest.mark.parametrize("compression", [pulsar.CompressionType.NONE, pulsar.CompressionType.LZ4], ids=["plain", "lz4"])
def test_every_protocol_gets_a_chunked_message_whole(server: Server, compression: Any) -> None:
    with Clients(server.address_of) as clients:
        for body in (b"before", LARGE, b"after"):
            send(server, body, chunking_enabled=True, compression_type=compression)
        for reader in PROTOCOLS[1:]:
            assert [it.body for it in clients.read(reader, 3)] == [b"before", LARGE, b"after"], reader
        wait_until(lambda: list(backlogs(server).values()) == [0] * 3, "all chunks are acknowledged")


def test_an_encrypted_message_is_set_aside(server: Server, tmp_path: Path) -> None:
    write_key(tmp_path, "rsa")
    keys = pulsar.CryptoKeyReader(str(tmp_path / "rsa.pub"), str(tmp_path / "rsa.key"))
    with Clients(server.address_of) as clients:
        send(server, b"before")
        send(server, b"secret", encryption_key="key", crypto_key_reader=keys)
        send(server, b"after")
        for reader in sorted(PROTOCOLS[1:], reverse=True):
            assert [it.body for it in clients.read(reader, 2)] == [b"before", b"after"], reader
        wait_until(lambda: list(backlogs(server).values()) == [1] * 3, "only the encrypted entry is left")
    server.restart()
    findings = {it["cause"]: it["text"] for it in server.rest("GET", f"{PARTITION}/explain")["findings"]}
    assert "1 entry" in findings["entries_set_aside"] and "encrypted" in findings["entries_set_aside"]
    with closing(pulsar.Client(server.url)) as client:
        assert client.subscribe(TOPIC, "__unreadable", crypto_key_reader=keys).receive(30_000).data() == b"secret"


@pytest.mark.full
def test_an_offline_mqtt_session_keeps_all_chunks(server: Server) -> None:
    with Mqtt(server.address_of("mqtt")) as mqtt:
        mqtt.client("device", persistent=True).subscribe("key").close()
        mqtt.client().publish("other", b"1", b"2")
        send(server, LARGE, chunking_enabled=True)
        server.rest("PUT", f"{PARTITION}/unload")
        mqtt.client().publish("other", b"3")
        wait_until(lambda: server.rest("GET", f"{PARTITION}/internalStats")["numberOfEntries"] <= 5, "a ledger is trimmed", 120)
        assert mqtt.client("device", persistent=True).receive(1) == [LARGE]
