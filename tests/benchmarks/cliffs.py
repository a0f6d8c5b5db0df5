"""Compares the server's CPU time per message in a large and a small case of workloads whose cost must not grow.

Each case has its own standalone server, and the two alternate after a warm-up. A second table has the workloads with other
targets. A missed target does not fail the command. Needs Linux, Cargo, Go, curl, and a JDK 17 or newer with Maven.
"""

import subprocess
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import median

import pika

from e2e.kafka.clients import Kafka
from e2e.mqtt import wire
from harness.ports import host_and_port
from harness.waiting import wait_until

from . import apache_kafka, cold_starts, geminga, machine
from .comparison import main, row
from .plan import FULL, SHORT, SMOKE, Plan
from .service import Service

PLAN = replace(SHORT, rounds=5, tiered_messages=FULL.tiered_messages, disk_gb=15)
# `--smoke` divides all sizes by this.
SMOKE_DIVISOR = 100
BINDING_CONNECTIONS = 16
# Passes the given number of messages through the server.
Round = Callable[[int], None]


@contextmanager
def topic_bindings(service: Service, count: int) -> Iterator[Round]:
    address = pika.ConnectionParameters(*host_and_port(service.address), heartbeat=0)

    def bind(first: int) -> None:
        with pika.BlockingConnection(address) as own:
            binder = own.channel()
            for number in range(first, count, BINDING_CONNECTIONS):
                binder.queue_bind("devices", "amq.topic", f"*.dev.{number}")

    def publish(messages: int) -> None:
        for number in range(messages):
            channel.basic_publish("amq.topic", f"site.dev.{number % count}", bytes(100))
        wait_until(lambda: channel.queue_declare("devices", passive=True).method.message_count == messages, "all are routed")
        channel.queue_purge("devices")

    with pika.BlockingConnection(address) as connection, ThreadPoolExecutor(BINDING_CONNECTIONS) as pool:
        channel = connection.channel()
        channel.queue_declare("devices", durable=True)
        list(pool.map(bind, range(BINDING_CONNECTIONS)))
        yield publish


@contextmanager
def idle_partitions(service: Service, count: int) -> Iterator[Round]:
    """Each record is consumed before the next is sent, so both cases need the same number of fetches."""

    def exchange(messages: int) -> None:
        for _ in range(messages):
            producer.produce(topic, b"record", partition=0)
            if not consumer.stdout or consumer.stdout.readline() != b"record\n":
                raise RuntimeError("the Java consumer did not print a record")

    with Kafka(service.address) as kafka:
        topic = kafka.topic(count)
        producer = kafka.producer(linger_ms=0)
        flags = [f"--bootstrap-server={service.address}", f"--topic={topic}", "--from-beginning", "--timeout-ms=300000"]
        command = [*apache_kafka.java(), "org.apache.kafka.tools.consumer.ConsoleConsumer", *flags]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as consumer:
            try:
                yield exchange
            finally:
                consumer.kill()


@contextmanager
def topic_names(qos: int, service: Service, count: int) -> Iterator[Round]:
    def packet(number: int, level: int) -> bytes:
        packet_id = wire.u16(number % 65_535 + 1) if level else b""
        return wire.packet(wire.PUBLISH, wire.string(f"sensors/{number % count:02}") + packet_id + bytes(100), level << 1)

    def publish(messages: int) -> None:
        # The last message is always acknowledged, so that the round ends when all are stored.
        sent = pool.submit(connection.sendall, b"".join([*(packet(it, qos) for it in range(1, messages)), packet(0, 1)]))
        connection.read(len(wire.packet(wire.PUBACK, wire.u16(1))) * (messages if qos else 1))
        sent.result()

    with wire.Connection(service.address, 4) as connection, ThreadPoolExecutor(1) as pool:
        connection.login("gateway")
        yield publish


@dataclass(frozen=True)
class Cliff:
    title: str
    protocol: str
    prepare: Callable[[Service, int], AbstractContextManager[Round]]
    sizes: tuple[int, int]
    messages: int
    ratio_max: float


CLIFFS = [
    *(
        Cliff(f"Topic names of one MQTT connection, QoS {qos}", "mqtt", partial(topic_names, qos), (16, 1), 50_000, ratio_max=1.2)
        for qos in (0, 1)
    ),
    Cliff("AMQP topic bindings `*.dev.N`", "amqp", topic_bindings, (20_000, 200), messages=5000, ratio_max=1.2),
    Cliff("Partitions of a Java consumer, one active", "kafka", idle_partitions, (1000, 10), messages=1000, ratio_max=1.5),
]


def measure(cliff: Cliff, binary: Path, plan: Plan, root: Path) -> str:
    divisor = SMOKE_DIVISOR if plan is SMOKE else 1
    sizes = [max(1, size // divisor) for size in cliff.sizes]
    messages = cliff.messages // divisor
    large: list[float] = []
    small: list[float] = []
    with ExitStack() as stack:
        cases = []
        for size, samples in zip(sizes, (large, small), strict=True):
            service = stack.enter_context(geminga.standalone(binary, Path(tempfile.mkdtemp(dir=root)), protocol=cliff.protocol))
            run = stack.enter_context(cliff.prepare(service, size))
            run(messages)
            cases.append((service.pids[0], run, samples))
        for _ in range(plan.rounds):
            cases.reverse()
            for pid, run, samples in cases:
                before = machine.cpu_seconds(pid)
                run(messages)
                samples.append(1e6 * (machine.cpu_seconds(pid) - before) / messages)
    is_met = median(large) <= cliff.ratio_max * median(small)
    return row(cliff.title, f"{sizes[0]} and {sizes[1]}", large, small, f"≤ {cliff.ratio_max}", is_met)


def compare(binary: Path, plan: Plan, root: Path) -> str:
    header = ["| Workload | Sizes | Large, µs | Small, µs | Ratio (range of the rounds) | Target |", "|---|---|--:|--:|--:|---|"]
    costs = [*(measure(cliff, binary, plan, root) for cliff in CLIFFS), *cold_starts.priority_rows(binary, plan, root)]
    others = [workload(binary, plan, root) for workload in (cold_starts.overview, cold_starts.offloaded_history)]
    return "\n".join([*header, *costs, "", "| Workload | Result | Target |", "|---|---|---|", *others])


if __name__ == "__main__":
    main("cliffs", __doc__, PLAN, compare)
