"""The fixtures that protocols/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest
from java_program import JavaProgram

from .program import compile_into


@pytest.fixture(scope="session")
def protocol_under_test() -> str:
    """JMS needs no port of its own, but the shared fixtures open one."""
    return "kafka"


@pytest.fixture(scope="session")
def classpath(tmp_path_factory: pytest.TempPathFactory) -> str:
    return compile_into(tmp_path_factory.mktemp("classes"))


@pytest.fixture(scope="session")
def program(classpath: str) -> Iterator[JavaProgram]:
    with JavaProgram(classpath, "Main") as started:
        yield started
