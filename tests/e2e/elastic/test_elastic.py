"""Runs scenario.py."""

import pytest

from harness.processes import run_script


@pytest.mark.slow(4)
def test_scenario(binary: str, etcd: str, scenario_consumer: str, audit: str, long: bool) -> None:
    programs = ["--server", binary, "--consumer", scenario_consumer, "--audit", audit, "--etcd", etcd]
    run_script("e2e.elastic.scenario", *programs, "--seconds", 600 if long else 30)
