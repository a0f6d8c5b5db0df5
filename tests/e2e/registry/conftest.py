"""Each case has a namespace, and thus a registry, of its own."""

from collections.abc import Iterator

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

from e2e.kafka.clients import Kafka, sasl_plain
from harness.names import unique
from harness.server import Server


@pytest.fixture(scope="session")
def protocol_under_test() -> str:
    return "kafka"


@pytest.fixture
def namespace(server: Server) -> str:
    return server.create_tenant(unique("tenant"))


@pytest.fixture
def url(server: Server, namespace: str) -> str:
    return f"{server.http}/registry/{namespace}"


@pytest.fixture
def registry(url: str) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": url}) as client:
        yield client


@pytest.fixture
def kafka(server: Server, namespace: str) -> Iterator[Kafka]:
    with Kafka(server.address, **sasl_plain(namespace)) as clients:
        yield clients
