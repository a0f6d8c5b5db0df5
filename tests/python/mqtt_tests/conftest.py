"""The fixtures that protocols/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest
from bench import mosquitto
from protocols.common import unique

from .clients import Mqtt


@pytest.fixture(scope="session")
def protocol_under_test() -> str:
    return "mqtt"


@pytest.fixture(scope="session")
def addresses(
    request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[str]]:
    """Those of two brokers, or that of Mosquitto."""
    if is_reference:
        with mosquitto.standalone(tmp_path_factory.mktemp("mosquitto")) as service:
            yield [service.address]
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
