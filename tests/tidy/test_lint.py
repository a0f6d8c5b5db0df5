"""The linters. They only compute, so they run one at a time and at low priority, beside tests that mostly wait."""

import sys

import pytest

from harness import cargo, tools
from harness.processes import run

pytestmark = pytest.mark.feature("lint")
CARGO_CHECKS = {
    "clippy": f"clippy --all-targets {' '.join(cargo.SELECTION)} -- -D warnings",
    "without test features": "check --locked -p geminga",
    "lock file of the fuzz targets": "tree --locked --quiet --manifest-path tests/fuzz/Cargo.toml",
}


@pytest.mark.feature("format")
def test_format() -> None:
    if not tools.succeeds("cargo", "fmt", "--version"):
        raise tools.MissingTool("rustfmt is not installed")
    run("cargo", "fmt", "--all", "--check")


@pytest.mark.full
@pytest.mark.slow(10)
@pytest.mark.parametrize("check", CARGO_CHECKS)
def test_rust(check: str) -> None:
    run("nice", "-n", 5, "cargo", *CARGO_CHECKS[check].split())


@pytest.mark.long
def test_examples_in_comments() -> None:
    run("cargo", "test", "--doc", *cargo.SELECTION)


def test_other_languages(classpath: str) -> None:
    tools.require("go", "npm", "shellcheck")
    run("nice", "-n", 5, tools.TESTS / "lint", sys.executable, classpath)
