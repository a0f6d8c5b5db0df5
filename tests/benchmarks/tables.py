"""Measures how a standalone server converts history into an Iceberg table, and what a table costs its topic's producers."""

import argparse
import io
import json
import os
import random
import statistics
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import fastavro
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from e2e.kafka.clients import Kafka
from e2e.tables.table import Table
from harness import tools
from harness.names import NAMESPACE
from harness.presets import variables
from harness.processes import scratch
from harness.server import PLAIN_PORTS, Server
from harness.waiting import wait_until

from . import machine

LINE = {"type": "record", "name": "Line", "fields": [{"name": "sku", "type": "string"}, {"name": "count", "type": "int"}]}
FIELDS = {
    "id": "long",
    "at": {"type": "long", "logicalType": "timestamp-millis"},
    "customer": "string",
    "city": "string",
    "total": "double",
    "paid": "boolean",
    "note": ["null", "string"],
    "lines": {"type": "array", "items": LINE},
    "tags": {"type": "map", "values": "string"},
}
ORDER = {"type": "record", "name": "Order", "fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()]}
DISTINCT = 200_000
RATE = 10_000


def orders(schema_id: int) -> list[bytes]:
    rng, schema, values = random.Random(1), fastavro.parse_schema(ORDER), []
    words = [rng.randbytes(3).hex() for _ in range(5000)]
    for number in range(DISTINCT):
        order = {
            "id": number,
            "at": 1_800_000_000_000 + 7 * number,
            "customer": rng.randbytes(16).hex(),
            "city": rng.choice(words[:100]),
            "total": rng.randrange(100_000) / 100,
            "paid": rng.random() < 0.9,
            "note": " ".join(rng.choices(words, k=20)) if rng.random() < 0.7 else None,
            "lines": [{"sku": rng.choice(words), "count": rng.randrange(9)} for _ in range(3)],
            "tags": {"channel": rng.choice(words[:3]), "campaign": rng.choice(words[:50])},
        }
        fastavro.schemaless_writer(encoded := io.BytesIO(), schema, order)
        values.append(b"\0" + schema_id.to_bytes(4, "big") + encoded.getvalue())
    return values


def publish(server: Server, megabytes: int) -> tuple[Table, int]:
    """Returns the table and the number of messages."""
    with Kafka(server.address) as kafka, SchemaRegistryClient({"url": f"{server.http}/registry/{NAMESPACE}"}) as registry:
        topic, producer = kafka.topic(retention_ms=-1), kafka.producer(linger_ms=20, queue_buffering_max_messages=DISTINCT)
        values = orders(registry.register_schema(f"{topic}-value", Schema(json.dumps(ORDER), "AVRO")))
        count = round(megabytes * 1e6 / statistics.mean(map(len, values)))
        for first in range(0, count, DISTINCT):
            for value in values[: count - first]:
                producer.produce(topic, value, partition=0)
            producer.flush()
    return Table.of(server, f"{NAMESPACE}/{topic}"), count


def cpu_of_workers(pid: int) -> float:
    """The CPU-seconds of a process's children that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def memory_of_workers(pid: int) -> float:
    total = 0.0
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError, ValueError):
            total += sum(machine.proc_megabytes(f"{child}/status", "VmHWM") for child in children.read_text().split())
    return total


def convert(server: Server, megabytes: int) -> Table:
    table, count = publish(server, megabytes)
    server.stop(60)
    pid = server.start().process.pid
    begun, cpu, workers_mb = time.monotonic(), machine.cpu_seconds(pid), 0.0
    table.enable()
    while (status := table.status())["rows"] < count:
        workers_mb = max(workers_mb, memory_of_workers(pid))
        time.sleep(0.1)
    seconds, cpu, workers_cpu = time.monotonic() - begun, machine.cpu_seconds(pid) - cpu, cpu_of_workers(pid)
    print(
        f"{megabytes} MB in {count} messages: {seconds:.1f} s, {megabytes / (cpu + workers_cpu):.0f} MB per CPU-second "
        f"(server {cpu:.1f} s, workers {workers_cpu:.1f} s); workers {workers_mb:.0f} MB, "
        f"server {machine.proc_megabytes(f'{pid}/status', 'VmHWM'):.0f} MB; table {status['bytes'] / 1e6:.0f} MB",
        flush=True,
    )
    return table


def load(server: Server, table: Table, seconds: int) -> list[str]:
    flags = [f"--url={server.url}", f"--topic=persistent://{table.name}", f"--rate={RATE}", f"--duration={seconds}"]
    return [server.binary, "perf", "produce", *flags, "--warmup=1", "--json"]


def drop(table: Table) -> None:
    files = table.files()
    table.call("POST", "table", {"enabled": False})
    table.call("DELETE", "icebergTable")
    wait_until(lambda: not any(file.exists() for file in files), "the files are deleted")


def compare_latency(server: Server, history: Table, rounds: int, seconds: int) -> None:
    """The same load on a topic without a table, on one with a table, and on the first while another converts its history."""
    plain, copied = (Table.of(server, f"{NAMESPACE}/{name}") for name in ("plain", "copied"))
    copied.call("PUT", "")
    copied.enable()
    found: dict[str, list[float]] = {"no table": [], "table": [], "history": []}
    for _ in range(rounds):
        drop(history)
        for name, p99s in found.items():
            machine.settle(1)
            if name == "history":
                history.enable()
            report = json.loads(tools.output(*load(server, copied if name == "table" else plain, seconds)))
            p99s.append(report["latency_ms"]["p99"])
            while any(table.status()["lagMessages"] for table in (copied, history)):
                time.sleep(0.5)
    for name, p99s in found.items():
        ratio = statistics.median(own / base for own, base in zip(p99s, found["no table"], strict=True))
        print(
            f"p99, {name}: {statistics.median(p99s):.2f} ms ({min(p99s):.2f} to {max(p99s):.2f}), ratio {ratio:.2f}", flush=True
        )
    print(f"rows are visible after at most {longest_wait(server, copied, 2 * seconds):.1f} s, with commits every 5 s")


def longest_wait(server: Server, table: Table, seconds: int) -> float:
    """Notes how many messages are stored at each moment, and how long the table takes to have as many rows."""
    pending: list[tuple[float, int]] = []
    longest = 0.0
    with subprocess.Popen(load(server, table, seconds), stdout=subprocess.DEVNULL) as producer:
        while producer.poll() is None or pending:
            asked, status = time.monotonic(), table.status()
            longest = max([longest, *(time.monotonic() - since for since, _ in pending[:1])])
            pending = [(since, rows) for since, rows in pending if rows > status["rows"]]
            if (stored := table.call("GET", "stats")["msgInCounter"]) > status["rows"]:
                pending.append((asked, stored))
            time.sleep(0.1)
    return longest


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("tables_binary", type=Path)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--bucket", type=Path, help="a directory for the tables; by default on the server's disk")
    args = parser.parse_args()
    for megabytes in args.megabytes:
        with scratch() as root, tempfile.TemporaryDirectory(dir=args.bucket or root) as bucket:
            machine.require_space(root, 6 * megabytes / 1000)
            settings = variables("standalone", offload_url=f"file://{bucket}", offload_removal_grace_s="0")
            settings |= variables("standalone_broker_tables", program=str(args.tables_binary.resolve()))
            with Server(args.binary, root / "data", ports=["kafka", *PLAIN_PORTS], environment=settings) as server:
                table = convert(server, megabytes)
                if args.rounds and megabytes == args.megabytes[-1]:
                    compare_latency(server, table, args.rounds, args.seconds)


if __name__ == "__main__":
    main()
