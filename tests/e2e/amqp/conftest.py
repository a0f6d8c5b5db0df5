"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from benchmarks import rabbitmq

from .clients import Amqp, Channel


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "amqp"


@pytest.fixture(scope="module")
def addresses(request: pytest.FixtureRequest, topology: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Those of a standalone server or two brokers, or that of RabbitMQ."""
    if topology == "reference":
        with rabbitmq.standalone(tmp_path_factory.mktemp("rabbitmq")) as service:
            yield [service.address]
    elif topology == "standalone":
        server = request.getfixturevalue("server")
        yield [server.address]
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
