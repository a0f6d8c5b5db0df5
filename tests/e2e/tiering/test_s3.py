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


@pytest.mark.long
def test_rebuild_from_the_bucket(binary: str, etcd: str) -> None:
    run_script("e2e.tiering.offload_rebuild", binary, etcd)


def test_disk_cache(binary: str) -> None:
    run_script("e2e.tiering.offload_disk_cache", binary)


@pytest.mark.long
def test_small_ledgers_in_one_object(binary: str) -> None:
    run_script("e2e.tiering.offload_together", binary, "--kills=60")


@pytest.mark.long
def test_objects_that_vanish(binary: str) -> None:
    run_script("e2e.tiering.offload_gone", binary)


@pytest.mark.long
def test_kills_and_failed_requests(binary: str) -> None:
    run_script("e2e.tiering.offload_faults", binary, "--long")
