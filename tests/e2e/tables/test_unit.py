"""The unit tests of `geminga-tables`."""

import pytest

from harness import cargo
from harness.processes import run


@pytest.mark.full
@pytest.mark.slow(7)
def test_the_program() -> None:
    """It starts early, because it builds the crates that the other tests wait for."""
    run("cargo", "test", "--quiet", *cargo.TABLES)
