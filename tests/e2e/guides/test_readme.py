"""Runs the first code samples as printed. They use the default ports, so all stay in this file and run one at a time."""

from pathlib import Path

import pytest

from harness import tools
from harness.server import Server

from . import readme

SAMPLES = [
    pytest.param(page, language, marks=[] if language == "python" else [pytest.mark.full, pytest.mark.slow(3)])
    for page, languages in readme.PAGES.items()
    for language in languages
]


@pytest.mark.parametrize(("page", "language"), SAMPLES)
def test_sample(page: str, language: str, binary: str, tmp_path: Path) -> None:
    blocks = readme.BLOCK.findall((tools.REPOSITORY / page).read_text())
    assert [name for name, _ in blocks] == readme.PAGES[page]
    tools.require(*readme.NEEDS[language])
    with Server(binary, tmp_path / "data", ports=()) as server:
        assert server.url == "pulsar://127.0.0.1:6650"
        assert "hello" in getattr(readme, language)(dict(blocks)[language], tmp_path)
