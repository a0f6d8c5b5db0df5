"""Large messages, which a bookie writes only once, and large batches, which a broker unpacks in the background."""

import random
import urllib.parse
from contextlib import closing
from pathlib import Path

import pulsar
import pytest

from harness.rest import call
from harness.server import Server

pytestmark = pytest.mark.slow(1)

TOPIC = "persistent://public/default/large"
PATH = "/admin/v2/persistent/public/default/large"
SIZE, TIMEOUT_MS = 200_000, 60_000


def connect(server):
    return closing(pulsar.Client(server.url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error)))


def body(number):
    return random.Random(number).randbytes(SIZE if number % 5 else 100)


def test_large_messages_survive_kills_in_bulk_files_and_in_segments(binary, tmp_path):
    config = tmp_path / "geminga.toml"
    config.write_text('[standalone.bookie]\nwrite_cache = "8MiB"\n')
    with Server(binary, tmp_path / "data", config) as server:
        for first in (0, 90):
            with connect(server) as client:
                client.subscribe(TOPIC, "keep").close()
                producer = client.create_producer(TOPIC, batching_enabled=False)
                for number in range(first, first + 90):
                    producer.send(body(number))
            server.kill()
            server.start()
        with connect(server) as client:
            consumer = client.subscribe(TOPIC, "keep")
            wrong = [number for number in range(180) if consumer.receive(TIMEOUT_MS).data() != body(number)]
    assert wrong == []
    segments = [path.read_bytes() for path in (tmp_path / "data/bookie/segments").glob("*.seg")]
    assert any(data.startswith(b"GMJRNL01") and b"GMSEGF01" in data[-32:] for data in segments), "no bulk file became a segment"


def cpu_ticks(server):
    """The CPU time of the whole process, and of the thread that serves all tenants."""
    pid = server.process.pid
    stats = (Path(f"/proc/{pid}/stat"), Path(f"/proc/{pid}/task/{pid}/stat"))
    return [sum(map(int, stat.read_text().rpartition(")")[2].split()[11:13])) for stat in stats]


@pytest.mark.parametrize("feature", ["filter", "deduplication", "browsing"])
def test_decompression_leaves_the_shared_thread(binary, tmp_path, feature):
    config = tmp_path / "geminga.toml"
    config.write_text("[standalone]\nthreads = 1\n")
    with Server(binary, tmp_path / "data", config) as server, connect(server) as client:
        consumer = client.subscribe(TOPIC, "s")
        if feature == "deduplication":
            call(server.http, "POST", "/admin/v2/namespaces/public/default/deduplication", True)
        if feature == "filter":
            consumer.close()
            call(server.http, "PUT", f"{PATH}/subscription/s/properties", {"geminga.filter": "nth = '0'"})
            consumer = client.subscribe(TOPIC, "s")
        producer = client.create_producer(
            TOPIC,
            compression_type=pulsar.CompressionType.ZLib,
            batching_enabled=True,
            batching_max_allowed_size_in_bytes=5 << 20,
            batching_max_publish_delay_ms=TIMEOUT_MS,
        )
        before = cpu_ticks(server)
        for _ in range(12):
            for nth in range(4):
                producer.send_async(b"geminga " * 125_000, None, properties={"nth": str(nth)})
            producer.flush()
        received = [consumer.receive(TIMEOUT_MS).properties()["nth"] for _ in range(12)]
        assert received == (["0"] * 12 if feature == "filter" else ["0", "1", "2", "3"] * 3)
        if feature == "browsing":
            query = urllib.parse.urlencode({"filter": "nth = 'none'"})
            assert call(server.http, "GET", f"{PATH}/messages?{query}")["messages"] == []
        total, shared = (after - earlier for after, earlier in zip(cpu_ticks(server), before, strict=True))
    assert shared < total / 2, f"{shared} of {total} ticks"
