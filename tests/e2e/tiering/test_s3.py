"""Runs the scripts that offload to a real S3 server. Each describes its checks."""

import pytest

from harness import tools
from harness.processes import run_script

pytestmark = [pytest.mark.usefixtures("s3"), pytest.mark.slow(8)]


def test_standalone(binary: str, long: bool) -> None:
    run_script("e2e.tiering.offload", binary, "--mb", 4096 if long else 64)


def test_cluster(binary: str, etcd: str, long: bool) -> None:
    run_script("e2e.tiering.offload", binary, "--etcd", etcd, "--mb", 4096 if long else 64)


def test_credentials(binary: str) -> None:
    tools.require("openssl")
    run_script("e2e.tiering.offload_credentials", binary)


def test_bucket_identity(binary: str) -> None:
    run_script("e2e.tiering.offload_identity", binary)


def test_disk_cache(binary: str) -> None:
    run_script("e2e.tiering.offload_disk_cache", binary)
