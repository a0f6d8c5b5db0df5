"""The linters. They only compute, so they run one at a time and at low priority, beside tests that mostly wait."""

import os
import sys

import pytest

from harness import cargo, tools
from harness.processes import run

pytestmark = pytest.mark.feature("lint")
# `.ci/run` builds with clippy as the compiler, so there the tests only read the warnings of that build.
LINTER = "build" if os.environ.get("RUSTC_WORKSPACE_WRAPPER", "").endswith("/compile-and-lint") else "clippy"


@pytest.mark.feature("format")
def test_format() -> None:
    if not tools.succeeds("cargo", "fmt", "--version"):
        raise tools.MissingTool("rustfmt is not installed")
    run("cargo", "fmt", "--all", "--check")
    run("cargo", "fmt", "--manifest-path=broker/tables/Cargo.toml", "--check")


@pytest.mark.full
@pytest.mark.slow(10)
def test_rust() -> None:
    # Without the test features, other code may be unused.
    found = cargo.warnings(*cargo.SERVER)
    for _, *targets in (cargo.DEFAULT_TESTS, cargo.SIMULATIONS):
        found += cargo.warnings(LINTER, *targets)
    found += cargo.warnings(LINTER, "--all-targets", *cargo.TABLES)
    assert not found, "".join(dict.fromkeys(found))


@pytest.mark.full
def test_the_lock_file_of_the_fuzz_targets() -> None:
    run("cargo", "tree", "--locked", "--quiet", "--manifest-path", "tests/fuzz/Cargo.toml")


@pytest.mark.long
def test_examples_in_comments() -> None:
    run("cargo", "test", "--doc", *cargo.WORKSPACE)


def test_other_languages(classpath: str) -> None:
    tools.require("go", "npm", "shellcheck")
    run("nice", "-n", 5, tools.TESTS / "lint", sys.executable, classpath)
