"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from benchmarks import mosquitto
from harness.names import unique

from .clients import Mqtt


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "mqtt"


@pytest.fixture(scope="module")
def addresses(request: pytest.FixtureRequest, topology: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Those of a standalone server or two brokers, or that of Mosquitto."""
    if topology == "reference":
        with mosquitto.standalone(tmp_path_factory.mktemp("mosquitto")) as service:
            yield [service.address]
    elif topology == "standalone":
        server = request.getfixturevalue("server")
        yield [server.address]
    else:
        yield request.getfixturevalue("stable_cluster").addresses


@pytest.fixture
def mqtt(addresses: list[str]) -> Iterator[Mqtt]:
    with Mqtt(*addresses) as clients:
        yield clients


@pytest.fixture(params=[4, 5], ids=["v311", "v5"])
def version(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture
def topic() -> str:
    return unique("topic")
