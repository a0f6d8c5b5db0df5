"""Runs every fuzz target briefly."""

import pytest

from harness import tools
from harness.processes import run


@pytest.mark.long
@pytest.mark.slow(20)
def test_targets() -> None:
    run(tools.TESTS / "fuzz/run")
