"""Runs other projects' suites. README.md describes those of Pulsar."""

from typing import Any

import pytest

from harness import tools
from harness.processes import run_script

from .protocol_suites import SUITES, GoSuite

pytestmark = [pytest.mark.full, pytest.mark.slow(1)]
# These take under 20 s.
SHORT = {"amqp091-go", "go-nsq", "py-amqp"}


def suite_parameter(name: str) -> Any:
    tier = pytest.mark.full if name in SHORT else pytest.mark.long
    return pytest.param(name, marks=[tier, pytest.mark.feature(SUITES[name].protocol)])


@pytest.mark.parametrize("name", [suite_parameter(name) for name in SUITES])
def test_protocol_suite(binary: str, name: str) -> None:
    if issubclass(SUITES[name], GoSuite):
        tools.require("go")
    run_script("clients.suites.protocol_suites", binary, name)


@pytest.mark.long
@pytest.mark.feature("pulsar")
@pytest.mark.parametrize("options", [[], ["--admin"]], ids=["client", "admin"])
def test_go_client(binary: str, options: list[str]) -> None:
    tools.require("go")
    run_script("clients.suites.go_client", binary, *options)


@pytest.mark.long
@pytest.mark.feature("transactions")
def test_go_transactions(binary: str) -> None:
    tools.require("go")
    run_script("clients.suites.go_client", binary, "--transactions")


@pytest.mark.long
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
