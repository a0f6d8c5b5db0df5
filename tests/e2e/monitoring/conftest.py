"""The servers of the operator tools."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from e2e.topics.context import Context
from harness.cluster import Cluster
from harness.names import unique
from harness.server import Server


@pytest.fixture(scope="module")
def server(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    settings = {"GEMINGA_STANDALONE_BROKER_MAX_MESSAGE_SIZE": "192 KiB"}
    with Server(binary, tmp_path_factory.mktemp("standalone") / "data", environment=settings) as started:
        yield started


@pytest.fixture(scope="module")
def cluster(binary: str, etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {"GEMINGA_BROKER_SERVICE_MAX_MESSAGE_SIZE": "192 KiB", "GEMINGA_BOOKIE_LEASE_MS": "5000"}
    with Cluster(binary, tmp_path_factory.mktemp("cluster"), etcd, settings=settings) as started:
        started.up("--brokers=2")
        yield started


@pytest.fixture
def context(request: pytest.FixtureRequest, topology: str, tmp_path: Path) -> Iterator[Context]:
    service = request.getfixturevalue("cluster" if topology == "cluster" else "server")
    with closing(Context(service.url, service.http, unique("public/operator"), tmp_path)) as created:
        yield created
