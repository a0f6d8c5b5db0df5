"""Stops the servers that a test has started."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.names import unique

from .sites import World


@pytest.fixture
def world(binary: str, tmp_path: Path, pytestconfig: pytest.Config) -> Iterator[World]:
    # Apache Pulsar outlives the run, so the names that it sees must be new.
    created = World(binary, tmp_path, unique(f"tenant-{os.getpid()}"), pytestconfig.getoption("pulsar"))
    with created.stack:
        yield created
