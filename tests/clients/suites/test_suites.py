"""Runs other projects' suites. README.md describes those of Pulsar."""

import pytest

from harness import tools
from harness.processes import run_script

from .protocol_suites import SUITES, GoSuite

pytestmark = [pytest.mark.long, pytest.mark.slow(10)]


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.feature(suite.protocol)) for name, suite in SUITES.items()]
)
def test_protocol_suite(binary: str, name: str) -> None:
    if issubclass(SUITES[name], GoSuite):
        tools.require("go")
    run_script("clients.suites.protocol_suites", binary, name)


@pytest.mark.feature("pulsar")
@pytest.mark.parametrize("options", [[], ["--admin"]], ids=["client", "admin"])
def test_go_client(binary: str, options: list[str]) -> None:
    tools.require("go")
    run_script("clients.suites.go_client", binary, *options)


@pytest.mark.feature("transactions")
def test_go_transactions(binary: str) -> None:
    tools.require("go")
    run_script("clients.suites.go_client", binary, "--transactions")


@pytest.mark.feature("pulsar")
def test_pulsar_rs(binary: str) -> None:
    tools.require("protoc", "pkg-config")
    if not tools.succeeds("pkg-config", "openssl"):
        tools.apt_get("install", "-y", "--no-install-recommends", "libssl-dev")
    run_script("clients.suites.pulsar_rs", binary)


@pytest.mark.feature("pulsar")
def test_pulsar_admin(binary: str) -> None:
    tools.require("javac", "mvn")
    run_script("clients.suites.pulsar_admin", binary)
