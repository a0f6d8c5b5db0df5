"""Compares the results of a scenario with those that Apache RocketMQ gave."""

import difflib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest


def compare(results: list[str], recorded: Path, config: pytest.Config, differences: Mapping[str, Any] | None = None) -> None:
    """`differences` maps patterns in RocketMQ's results to their replacements for Geminga. Each must apply to a result."""
    if config.getoption("record"):
        assert config.getoption("reference"), "only the results of Apache RocketMQ may be recorded"
        recorded.write_text("".join(results))
    expected = recorded.read_text()
    for pattern, ours in ({} if config.getoption("reference") else differences or {}).items():
        expected, count = re.subn(pattern, ours, expected)
        assert count, f"no recorded result has {pattern}"
    if changes := "".join(difflib.unified_diff(expected.splitlines(True), results, "recorded", "this run", n=0)):
        pytest.fail(changes, pytrace=False)
    assert not [result for result in results if "FAILED" in result]
