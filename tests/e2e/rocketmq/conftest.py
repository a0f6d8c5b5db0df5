"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from benchmarks.remoting import Remoting
from benchmarks.rocketmq_admin import Admin, GemingaAdmin
from harness.names import unique

from .clients import Client, Consumer
from .servers import Target, cluster_admin, start_reference


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    return "rocketmq"


@pytest.fixture(scope="module")
def target(request: pytest.FixtureRequest, topology: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    if topology == "reference":
        with start_reference(tmp_path_factory.mktemp("rocketmq")) as started:
            yield started
    elif topology == "standalone":
        server = request.getfixturevalue("server")
        yield Target([server.address], GemingaAdmin(server.rest))
    else:
        cluster = request.getfixturevalue("stable_cluster")
        yield Target(cluster.addresses, cluster_admin(cluster))


@pytest.fixture
def admin(target: Target) -> Admin:
    return target.admin


@pytest.fixture
def client(target: Target) -> Iterator[Client]:
    with Client(target.addresses[0]) as connected:
        yield connected


@pytest.fixture
def other(target: Target) -> Iterator[Client]:
    """A client of the other broker."""
    with Client(target.addresses[-1]) as connected:
        yield connected


@pytest.fixture
def kind() -> str:
    """The message type of `topic`. Cases override this and `queues` with parameters."""
    return "NORMAL"


@pytest.fixture
def queues() -> int:
    return 1


@pytest.fixture
def topic(admin: Admin, kind: str, queues: int) -> str:
    return admin.topic(unique("topic"), kind, queues)


@pytest.fixture
def consumer(admin: Admin, other: Client, topic: str, kind: str) -> Consumer:
    return other.consumer(topic, admin.group(unique("group"), topic, fifo=kind == "FIFO"))


@pytest.fixture
def remoting(target: Target) -> Iterator[Remoting]:
    with Remoting(target.remoting_addresses[0]) as connected:
        yield connected


@pytest.fixture
def other_remoting(target: Target) -> Iterator[Remoting]:
    """A client of the other broker, with binary headers."""
    with Remoting(target.remoting_addresses[-1], is_binary=True) as connected:
        yield connected
