"""The fixtures. Cases share servers, and keep apart by the names of their topics and groups."""

import os
from collections.abc import Iterator

import pytest
from bench import apache_kafka

from .clients import Kafka
from .servers import Cluster, Standalone, start_cluster, start_standalone


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--binary", help="the geminga binary, or `apache`")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the lines that tests/run shows."""
    passed = terminalreporter.stats.get("passed", [])
    figures = [line for report in passed for line in report.capstdout.splitlines() if line.startswith("figure: ")]
    for line in [*figures, f"figure: Kafka protocol: {len(passed)} cases passed"]:
        terminalreporter.write_line(line)


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config) -> str:
    path: str = pytestconfig.getoption("binary")
    if path == "apache":
        pytest.skip("needs Geminga")
    return os.path.abspath(path)


@pytest.fixture(scope="session")
def server(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Standalone]:
    with start_standalone(binary, tmp_path_factory.mktemp("standalone")) as started:
        yield started


@pytest.fixture(scope="session")
def address(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The Kafka port of `server`, or that of Apache Kafka."""
    if request.config.getoption("binary") == "apache":
        with apache_kafka.standalone(tmp_path_factory.mktemp("apache")) as service:
            yield service.url.removeprefix("kafka://")
    else:
        yield request.getfixturevalue("server").address


@pytest.fixture
def kafka(address: str) -> Iterator[Kafka]:
    with Kafka(address) as clients:
        yield clients


@pytest.fixture(scope="module")
def cluster(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with start_cluster(binary, tmp_path_factory.mktemp("cluster")) as started:
        yield started
