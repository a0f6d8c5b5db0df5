"""Brokers and workers are killed while a producer writes. Each message must become one row."""

import itertools
import json
import os
import random
import signal
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from e2e.kafka.clients import Kafka
from harness.cluster import BROKERS, Cluster
from harness.names import NAMESPACE
from harness.presets import NO_BALANCING, SMALL, variables
from harness.processes import run
from harness.waiting import TIMEOUT_S, wait_until

from . import engines, faulty_worker
from .engines import Address, Row
from .table import Table

PARTITIONS = 4
PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 2}
FIRST = [{"name": "number", "type": "int"}, {"name": "price", "type": PRICE}]
SECOND = [{"name": "number", "type": "long"}, FIRST[1], {"name": "note", "type": "string", "default": ""}]
AIMED = list(itertools.product(["worker", "broker"], ["before", "after"]))


class Orders:
    """Publishes numbered orders through an idempotent producer."""

    def __init__(self, cluster: Cluster, kafka: Kafka, topic: str) -> None:
        self.topic, self.producer = topic, kafka.producer(enable_idempotence=True, message_timeout_ms=0)
        self.sent: list[Row] = []
        self.is_changed, self.stopping = False, threading.Event()
        self.context = SerializationContext(topic, MessageField.VALUE)
        registry = kafka.enter_context(SchemaRegistryClient({"url": f"{cluster.http}/registry/{NAMESPACE}"}))
        schemas = [json.dumps({"type": "record", "name": "Order", "fields": fields}) for fields in (FIRST, SECOND)]
        self.serializers = [AvroSerializer(registry, schema) for schema in schemas]
        for serialize in self.serializers:
            serialize({"number": 0, "price": Decimal(0)}, self.context)

    def run(self) -> None:
        errors: list[Any] = []
        while not self.stopping.wait(0.02):
            number = len(self.sent)
            order = {"number": number, "price": Decimal(number).scaleb(-2), "note": f"n{number}" if self.is_changed else None}
            value = self.serializers[self.is_changed](order, self.context)
            self.producer.produce(self.topic, value, partition=number % PARTITIONS, on_delivery=lambda e, _: errors.append(e))
            self.sent.append(order)
            self.producer.poll(0)
        assert self.producer.flush(TIMEOUT_S) == 0 and not any(errors)


def kill_at_a_commit(cluster: Cluster, victim: str, moment: str) -> None:
    planned = faulty_worker.plan(cluster.directory, victim, moment)
    wait_until(lambda: not planned.exists(), f"the {victim} is killed {moment} a commit")
    if victim == "broker":
        dead = wait_until(lambda: [name for name in BROKERS if cluster.running[name].poll() is not None], "a broker has ended")
        cluster.start_broker(dead[0])


def kill_a_worker(cluster: Cluster) -> None:
    def has_killed() -> bool:
        for name in BROKERS:
            for children in Path(f"/proc/{cluster.pid(name)}/task").glob("*/children"):
                with suppress(OSError):
                    for pid in children.read_text().split():
                        os.kill(int(pid), signal.SIGKILL)
                        return True
        return False

    wait_until(has_killed, "a worker runs")


def kill_a_broker(cluster: Cluster, name: str) -> None:
    cluster.kill(name)
    cluster.start_broker(name)


@pytest.mark.slow(2)
def test_each_message_is_there_once(binary: str, etcd: str, tables_program: str, tmp_path: Path, seed: int, long: bool) -> None:
    (tmp_path / "bucket").mkdir()
    settings = SMALL | NO_BALANCING | variables("broker_offload", url=f"file://{tmp_path}/bucket")
    settings |= variables("broker_service_tables", program=str(faulty_worker.install(tmp_path, tables_program)))
    with Cluster(binary, tmp_path, settings=settings, broker_ports=["pulsar", "http", "kafka"]) as cluster:
        cluster.start(len(BROKERS))
        kafka = Kafka(cluster.bootstrap)
        with kafka, ThreadPoolExecutor(1) as pool:
            topic = kafka.topic(PARTITIONS)
            address = Address(f"{cluster.http}/iceberg", "public", "default", topic)

            def rest(method: str, path: str, body: object = None) -> Any:
                return cluster.rest(BROKERS[0], method, f"/admin/v2/{path}", body)

            table = Table(rest, address, f"{NAMESPACE}/{topic}", engines.selected(long))
            table.enable()
            orders = Orders(cluster, kafka, topic)
            publishing = pool.submit(orders.run)
            kills: list[Callable[[], None]] = [partial(kill_at_a_commit, cluster, *aim) for aim in AIMED + AIMED[:2]]
            kills += [partial(kill_a_broker, cluster, name) for name in BROKERS] + [partial(kill_a_worker, cluster)] * 2
            kills *= 4 if long else 1
            random.Random(seed).shuffle(kills)
            try:
                for number, kill in enumerate(kills):
                    orders.is_changed = number >= len(kills) // 2
                    cluster.spread_bundles()
                    kill()
            finally:
                orders.stopping.set()
            publishing.result()
        table.wait_for(lambda status: status["rows"] >= len(orders.sent) and not status["lagMessages"], "all is copied")
        rows = sorted(table.rows(), key=lambda row: row["number"])
        assert [{name: row[name] for name in ("number", "price", "note")} for row in rows] == orders.sent
        assert table.status()["missedMessages"] == 0
        flags = variables("broker", cluster=cluster.name, metadata_url=f"etcd:{cluster.etcd_url}")
        run(binary, "admin", "storage", "fsck", "--role=broker", environment=settings | flags)
