"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from benchmarks import nsqd
from harness.cluster import BROKERS
from harness.names import unique

from .client import Connections, Http


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "nsq"


@pytest.fixture(scope="module")
def addresses(request: pytest.FixtureRequest, topology: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """An HTTP address, followed by the TCP addresses of a standalone server or two brokers or of nsqd."""
    if topology == "reference":
        with nsqd.standalone(tmp_path_factory.mktemp("nsqd")) as service:
            yield [service.http.removeprefix("http://"), service.address]
    elif topology == "standalone":
        server = request.getfixturevalue("server")
        yield [server.address_of("nsq-http"), server.address, server.address]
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
