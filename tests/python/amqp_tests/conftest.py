"""The fixtures that protocols/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest
from bench import rabbitmq

from .clients import Amqp, Channel


@pytest.fixture(scope="session")
def protocol_under_test() -> str:
    return "amqp"


@pytest.fixture(scope="session")
def addresses(
    request: pytest.FixtureRequest, is_reference: bool, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[str]]:
    """Those of two brokers, or that of RabbitMQ."""
    if is_reference:
        with rabbitmq.standalone(tmp_path_factory.mktemp("rabbitmq")) as service:
            yield [service.address]
    else:
        yield request.getfixturevalue("stable_cluster").addresses


@pytest.fixture
def amqp(addresses: list[str]) -> Iterator[Amqp]:
    with Amqp(*addresses) as clients:
        yield clients


@pytest.fixture
def channel(amqp: Amqp) -> Channel:
    return amqp.channel()


@pytest.fixture
def other(amqp: Amqp, channel: Channel) -> Channel:
    """A channel on the other broker."""
    return amqp.channel()


@pytest.fixture(params=[True, False], ids=["durable", "transient"])
def durable(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@pytest.fixture
def queue(channel: Channel, durable: bool) -> str:
    return channel.queue(durable=durable)
