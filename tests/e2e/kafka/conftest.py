"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from benchmarks import apache_kafka

from .clients import Kafka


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
