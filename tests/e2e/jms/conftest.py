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


@pytest.fixture(scope="module")
def program(classpath: str) -> Iterator[JavaProgram]:
    """It ends with the file's servers, because its clients would keep reconnecting to them."""
    with JavaProgram(classpath, "Main") as started:
        yield started
