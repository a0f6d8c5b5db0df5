"""The pytest plugin with the fixtures of all protocols. Cases share servers, and keep apart by the names that they use."""

import os
from collections.abc import Iterator

import pytest

from .common import REFERENCE
from .servers import Cluster, Standalone, start_cluster, start_standalone

GRANTS = {"app": ["produce", "consume"], "writer": ["produce"], "reader": ["consume"]}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--binary", help=f"the geminga binary, or `{REFERENCE}`")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the lines that tests/run shows."""
    passed = terminalreporter.stats.get("passed", [])
    figures = [line for report in passed for line in report.capstdout.splitlines() if line.startswith("figure: ")]
    for line in [*figures, f"figure: {len(passed)} cases passed"]:
        terminalreporter.write_line(line)


@pytest.fixture(scope="session")
def is_reference(pytestconfig: pytest.Config) -> bool:
    return bool(pytestconfig.getoption("binary") == REFERENCE)


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config, is_reference: bool) -> str:
    if is_reference:
        pytest.skip("needs Geminga")
    return os.path.abspath(str(pytestconfig.getoption("binary")))


@pytest.fixture(scope="session")
def server(binary: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Standalone]:
    with start_standalone(binary, tmp_path_factory.mktemp("standalone"), protocol_under_test) as started:
        yield started


@pytest.fixture(scope="module")
def secure(binary: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Standalone]:
    with start_standalone(binary, tmp_path_factory.mktemp("secure"), protocol_under_test, secure=True) as server:
        for role, actions in GRANTS.items():
            server.rest("POST", f"namespaces/public/default/permissions/{role}", actions)
        yield server


@pytest.fixture(scope="module")
def cluster(binary: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster for the cases of one file, which may kill its brokers."""
    with start_cluster(binary, tmp_path_factory.mktemp("cluster"), protocol_under_test) as started:
        yield started


@pytest.fixture(scope="session")
def stable_cluster(binary: str, protocol_under_test: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster whose bundles stay where they are, even on an overloaded machine."""
    with start_cluster(binary, tmp_path_factory.mktemp("stable"), protocol_under_test, lease_ms=60_000) as started:
        started.spread_bundles()
        yield started
