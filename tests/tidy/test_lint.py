"""The linters. They only compute, so they run one at a time and at low priority, beside tests that mostly wait."""

import os
import sys

import pytest

from harness import cargo, tools
from harness.processes import run

pytestmark = pytest.mark.feature("lint")


@pytest.mark.feature("format")
def test_format() -> None:
    if not tools.succeeds("cargo", "fmt", "--version"):
        raise tools.MissingTool("rustfmt is not installed")
    run("cargo", "fmt", "--all", "--check")


@pytest.mark.full
@pytest.mark.slow(10)
def test_rust() -> None:
    """`.ci/run` builds with clippy as the compiler, so there this test only reads the warnings of that build."""
    is_linted = os.environ.get("RUSTC_WORKSPACE_WRAPPER", "").endswith("/compile-and-lint")
    # Without the test features, other code may be unused.
    found = cargo.warnings(*cargo.SERVER)
    for _, *targets in (cargo.DEFAULT_TESTS, cargo.SIMULATIONS):
        found += cargo.warnings("build" if is_linted else "clippy", *targets)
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
