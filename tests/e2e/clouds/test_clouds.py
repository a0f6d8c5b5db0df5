"""Runs offload_clouds.py."""

import pytest

from harness import tools
from harness.processes import run_script


@pytest.mark.long
@pytest.mark.parametrize("scheme", ["az", "gs"])
def test_offload(binary: str, scheme: str) -> None:
    tools.install_cloud_emulator(scheme)
    run_script("e2e.clouds.offload_clouds", binary, scheme)
