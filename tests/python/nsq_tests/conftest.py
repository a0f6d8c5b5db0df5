"""The fixtures that protocols/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest
from bench import nsqd
from protocols.common import unique
from protocols.servers import BROKERS

from .client import Connections, Http


@pytest.fixture(scope="session")
def protocol_under_test() -> str:
    return "nsq"


@pytest.fixture(scope="session")
def addresses(
    request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[str]]:
    """An HTTP address, followed by the TCP addresses of two brokers or of nsqd."""
    if is_reference:
        with nsqd.standalone(tmp_path_factory.mktemp("nsqd")) as service:
            yield [service.http.removeprefix("http://"), service.address]
    else:
        cluster = request.getfixturevalue("stable_cluster")
        yield [cluster.address(BROKERS[0], "nsq-http"), *cluster.addresses]


@pytest.fixture
def connect(addresses: list[str]) -> Iterator[Connections]:
    with Connections(*addresses[1:]) as connections:
        yield connections


@pytest.fixture
def http(addresses: list[str]) -> Http:
    return Http(addresses[0])


@pytest.fixture
def topic() -> str:
    return unique("topic")
