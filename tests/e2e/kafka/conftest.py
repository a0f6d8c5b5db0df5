"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks import apache_kafka
from harness.presets import standalone
from harness.security import token

from .clients import Kafka, sasl_plain
from .managed import Managed, scram
from .mirror import Mirror


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "kafka"


@pytest.fixture(scope="module")
def address(request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The Kafka port of `server`, or that of Apache Kafka."""
    if is_reference:
        with apache_kafka.standalone(tmp_path_factory.mktemp("apache")) as service:
            yield service.address
    else:
        yield request.getfixturevalue("server").address


@pytest.fixture
def kafka(address: str) -> Iterator[Kafka]:
    with Kafka(address) as clients:
        yield clients


@pytest.fixture(scope="module")
def managed(request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Managed]:
    """The administrator of `secure`, or of Apache Kafka with SCRAM and ACLs."""
    with ExitStack() as stack:
        if is_reference:
            service = stack.enter_context(apache_kafka.standalone(tmp_path_factory.mktemp("apache"), secure=True))
            admin = Kafka(service.address, **scram(apache_kafka.ADMIN, apache_kafka.ADMIN))
        else:
            admin = Kafka(request.getfixturevalue("secure").address, **sasl_plain("public/default", token("admin")))
        yield Managed(stack.enter_context(admin))


@pytest.fixture
def mirror(binary: str, tmp_path: Path) -> Iterator[Mirror]:
    with standalone(binary, tmp_path, "kafka") as server:
        yield Mirror(server)


@pytest.fixture
def here(mirror: Mirror) -> Iterator[Kafka]:
    with Kafka(mirror.server.address) as kafka:
        yield kafka
