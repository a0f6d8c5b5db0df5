"""Each case has a tenant of its own."""

from collections.abc import Iterator
from dataclasses import replace

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

from e2e.kafka.clients import Kafka, sasl_plain
from harness.names import unique
from harness.server import Server

from . import engines
from .table import Table, create_namespace


@pytest.fixture(scope="session")
def protocol_under_test(tables_program: str) -> str:
    return "kafka mqtt amqp nsq rocketmq"


@pytest.fixture
def namespace(server: Server) -> str:
    return create_namespace(server, unique("tenant"))


@pytest.fixture
def kafka(server: Server, namespace: str) -> Iterator[Kafka]:
    with Kafka(server.address_of("kafka"), **sasl_plain(namespace)) as clients:
        yield clients


@pytest.fixture
def registry(server: Server, namespace: str) -> Iterator[SchemaRegistryClient]:
    """It accepts any change of a schema."""
    with SchemaRegistryClient({"url": f"{server.http}/registry/{namespace}"}) as client:
        client.set_compatibility(level="NONE")
        yield client


@pytest.fixture
def table(server: Server, namespace: str, kafka: Kafka, long: bool) -> Table:
    """A topic of one partition, whose table is not enabled yet."""
    name = kafka.topic(retention_ms=-1)
    return replace(Table.of(server, f"{namespace}/{name}"), readers=engines.selected(long))
