"""The fixtures that harness/fixtures.py does not provide."""

from collections.abc import Iterator

import pytest

from clients.java_program import JavaProgram

from .program import compile_into


@pytest.fixture(scope="session")
def classpath(tmp_path_factory: pytest.TempPathFactory) -> str:
    return compile_into(tmp_path_factory.mktemp("classes"))


@pytest.fixture(scope="session")
def program(classpath: str) -> Iterator[JavaProgram]:
    with JavaProgram(classpath, "Main") as started:
        yield started
