"""The fixtures of all features. The tests of a file share servers, and keep apart by the names that they use."""

import os
import random
from collections.abc import Iterator

import pytest

from . import cargo, disk, tools
from .cluster import Cluster
from .presets import standalone, two_brokers
from .server import Server

GRANTS = {"app": ["produce", "consume"], "writer": ["produce"], "reader": ["consume"]}


@pytest.fixture(scope="session")
def long(pytestconfig: pytest.Config) -> bool:
    """Whether a test should run its long form."""
    return bool(pytestconfig.getoption("tier") == "long")


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    given: int | None = pytestconfig.getoption("seed")
    chosen = random.randrange(1 << 32) if given is None else given
    print(f"--seed={chosen}")
    return chosen


@pytest.fixture(scope="session")
def is_reference(pytestconfig: pytest.Config) -> bool:
    return bool(pytestconfig.getoption("reference"))


@pytest.fixture(scope="session")
def binary(is_reference: bool) -> str:
    if is_reference:
        pytest.skip("needs Geminga")
    path = os.path.abspath(os.environ.get("GEMINGA_BIN") or tools.TARGET / "debug/geminga")
    assert os.path.exists(path), f"{path} does not exist. Use tests/run, or set GEMINGA_BIN."
    return path


@pytest.fixture(scope="session")
def audit() -> str:
    """The program that checks the copies of all ledgers."""
    return str(cargo.example("audit"))


@pytest.fixture(scope="session")
def tables_program(long: bool) -> str:
    """Builds `geminga-tables`, and puts it first on the PATH."""
    program = cargo.tables_program(is_release=long)
    os.environ["PATH"] = f"{program.parent}:{os.environ['PATH']}"
    return str(program)


@pytest.fixture(scope="session")
def etcd() -> str:
    return tools.etcd()


@pytest.fixture(scope="session")
def classpath() -> str:
    return tools.java_classpath()


@pytest.fixture(scope="session")
def package_index() -> None:
    tools.package_index()


@pytest.fixture(scope="session")
def scenario_consumer(package_index: None) -> str:
    """The Go consumer of the scenarios that publish the package index."""
    return str(tools.go_program("scenario"))


@pytest.fixture(scope="session")
def s3() -> None:
    tools.install_s3_server()


@pytest.fixture(scope="session")
def mounts() -> None:
    tools.require_mounts()


@pytest.fixture(scope="module", autouse=True)
def free_disk_space(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Deletes the data of a file's servers if its tests have passed. Otherwise a run would need more than 10 GB."""
    root = tmp_path_factory.getbasetemp()
    earlier, failures = set(root.iterdir()), request.session.testsfailed
    yield
    if request.session.testsfailed == failures:
        for directory in set(root.iterdir()) - earlier:
            disk.delete_all_but_logs(directory)


@pytest.fixture(scope="module")
def protocol_under_test() -> str:
    """The protocols besides Pulsar's whose ports the servers open, separated by spaces. A feature overrides it."""
    return ""


@pytest.fixture(scope="module")
def topology(request: pytest.FixtureRequest) -> str:
    """A test that uses this runs twice: with `standalone`, and in the tier `full` with `cluster`."""
    return str(request.param)


@pytest.fixture(scope="module")
def server(binary: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with standalone(binary, tmp_path_factory.mktemp("standalone"), protocol_under_test) as started:
        yield started


@pytest.fixture(scope="module")
def secure(binary: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with standalone(binary, tmp_path_factory.mktemp("secure"), protocol_under_test, secure=True) as server:
        for role, actions in GRANTS.items():
            server.rest("POST", f"namespaces/public/default/permissions/{role}", actions)
        yield server


@pytest.fixture(scope="module")
def cluster(binary: str, etcd: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster for the cases of one file, which may kill its brokers."""
    with two_brokers(binary, tmp_path_factory.mktemp("cluster"), protocol_under_test) as started:
        yield started


@pytest.fixture(scope="module")
def stable_cluster(
    binary: str, etcd: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A cluster whose bundles stay where they are, even on an overloaded machine."""
    with two_brokers(binary, tmp_path_factory.mktemp("stable"), protocol_under_test, lease_ms=60_000) as started:
        started.spread_bundles()
        yield started
