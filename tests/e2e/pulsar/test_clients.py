"""Each official client's basic features, and the comparison with Apache Pulsar's recorded behaviour."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import apache_pulsar
from clients.java_program import JAVA
from harness import tools
from harness.processes import run, run_script
from harness.server import Server

pytestmark = pytest.mark.slow(1)
HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def server(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Has the default settings."""
    with Server(binary, tmp_path_factory.mktemp("defaults") / "data") as started:
        yield started


def test_perf(server: Server) -> None:
    run(server.binary, "perf", "produce", "--url", server.url, "--messages=10000", "--rate=0")


def test_python(server: Server) -> None:
    run_script("e2e.pulsar.smoke", server.url, server.http)


@pytest.mark.full
def test_go(server: Server) -> None:
    run(tools.go_program("smoke"), server.url, server.http)


def test_java(server: Server, classpath: str) -> None:
    run(*JAVA, "-cp", classpath, "Smoke", server.url, server.http)


def test_probe(server: Server) -> None:
    files = ["--expect", HERE / "probe.pulsar.txt", "--differences", HERE / "probe.differences.md"]
    run_script("e2e.pulsar.probe", "--url", server.url, "--http", server.http, *files)


@pytest.mark.long
def test_pulsar_5_differs_from_the_recorded_release_as_listed(tmp_path: Path) -> None:
    release = apache_pulsar.release_5()
    as_recorded = replace(release, settings=f"{release.settings}transactionCoordinatorEnabled=false\n")
    files = ["--expect", HERE / "probe.pulsar.txt", "--differences", HERE / "probe.pulsar-5.md"]
    with apache_pulsar.standalone(tmp_path, bookies=1, release=as_recorded) as service:
        # Most probes skip the lookup, and Pulsar refuses them until it has loaded the bundle.
        for number in range(400):
            service.get(f"/lookup/v2/topic/persistent/public/default/topic-{number}")
        run_script("e2e.pulsar.probe", "--url", service.url, "--http", service.http, *files)
