from pathlib import Path

import pytest

from harness import tools

from .workers import LAUNCHER


@pytest.fixture(scope="session")
def worker_jars() -> Path:
    tools.require("javac", "mvn")
    tools.output(LAUNCHER / "install", "admin")
    return Path(tools.output(LAUNCHER / "install").strip().split(":")[1]).parent
