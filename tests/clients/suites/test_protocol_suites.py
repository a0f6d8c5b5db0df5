"""Runs each suite of protocol_suites.py."""

import pytest

from harness import tools
from harness.processes import run_script

from .protocol_suites import SUITES, GoSuite


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.feature(suite.protocol)) for name, suite in SUITES.items()]
)
def test_suite(binary: str, name: str) -> None:
    if issubclass(SUITES[name], GoSuite):
        tools.require("go")
    run_script("clients.suites.protocol_suites", binary, name)
