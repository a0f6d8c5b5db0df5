import re
import shutil
import sys

import pytest

from harness import tools
from harness.processes import capture, run

pytestmark = [pytest.mark.slow(1), pytest.mark.usefixtures("worker_jars")]


@pytest.fixture
def directory(tmp_path):
    shutil.copytree(tools.GUIDES, tmp_path / "docs/guides", ignore=shutil.ignore_patterns("target"))
    return tmp_path


def run_guide(name, binary, directory, *postgres):
    status, output = capture(sys.executable, "-m", "e2e.functions.guide", name, binary, directory, *postgres)
    assert status == 0, output + (directory / "log").read_text()
    return output


@pytest.mark.full
def test_from_an_empty_server_to_a_running_function(binary, directory):
    output = run_guide("functions.md", binary, directory)
    assert re.findall(r"\b(?:red|blue) \d", output) == ["red 1", "blue 1", "red 2"]
    assert re.search(r"count +function +1 of 1", output), output


@pytest.mark.long
def test_debezium_resumes_from_its_state(binary, directory):
    # The guide's own build cannot reach a registry.
    run("mvn", "-q", "-B", "-f", directory / "docs/guides/debezium", "package")
    output = run_guide("debezium.md", binary, directory, tools.install_from_conda_forge("postgresql", "17"))
    assert re.findall(r'"op":"(\w)"', output) == ["r", "c", "u", "d"], output
