"""The fixtures that harness/fixtures.py does not provide."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from clients.java_program import JavaProgram

from .program import compile_into


@pytest.fixture(scope="session")
def classpath() -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="geminga-classes.") as directory:
        yield compile_into(Path(directory))


@pytest.fixture(scope="session")
def program(classpath: str) -> Iterator[JavaProgram]:
    with JavaProgram(classpath, "Main") as started:
        yield started
