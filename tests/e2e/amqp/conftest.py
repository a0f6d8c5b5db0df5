"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from benchmarks import rabbitmq
from harness.cluster import BROKERS
from harness.security import token
from harness.server import Server

from .clients import Amqp, Channel
from .management import ALL, Api


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "amqp"


@pytest.fixture(scope="module")
def rabbit(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with rabbitmq.standalone(tmp_path_factory.mktemp("rabbitmq"), with_plugins=True) as service:
        yield Api(service.http, service.address)


@pytest.fixture(scope="module")
def apis(request: pytest.FixtureRequest, topology: str) -> list[Api]:
    """Those of a standalone server or two brokers, or that of RabbitMQ."""
    if topology == "reference":
        return [request.getfixturevalue("rabbit")]
    if topology == "standalone":
        server = request.getfixturevalue("server")
        return [Api(server.http, server.address)]
    cluster = request.getfixturevalue("stable_cluster")
    return [Api(cluster.http_url(name), cluster.address(name, "amqp")) for name in BROKERS]


@pytest.fixture(scope="module")
def api(apis: list[Api]) -> Api:
    return apis[-1]


@pytest.fixture(scope="module")
def addresses(apis: list[Api]) -> list[str]:
    return [api.address for api in apis]


@pytest.fixture(scope="module")
def administrator(request: pytest.FixtureRequest, is_reference: bool) -> Api:
    """The user `guest` of a server with authentication."""
    if is_reference:
        return Api(**vars(request.getfixturevalue("rabbit")))
    server: Server = request.getfixturevalue("secure")
    operator = Api(server.http, server.address, "token", token("admin"))
    operator("PUT", "users/guest", {"password": "guest", "tags": "administrator"})
    operator("PUT", "permissions/%2F/guest", ALL)
    return Api(server.http, server.address)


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
