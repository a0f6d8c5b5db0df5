"""Runs the scripts that kill servers and damage a real S3 server's objects. Each describes its checks."""

import pytest

from harness.processes import run_script

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("s3"), pytest.mark.slow(15)]


def test_rebuild_from_the_bucket(binary: str, etcd: str) -> None:
    run_script("e2e.tiering.offload_rebuild", binary, etcd)


def test_small_ledgers_in_one_object(binary: str) -> None:
    run_script("e2e.tiering.offload_together", binary, "--kills=60")


def test_objects_that_vanish(binary: str) -> None:
    run_script("e2e.tiering.offload_gone", binary)


def test_kills_and_failed_requests(binary: str) -> None:
    run_script("e2e.tiering.offload_faults", binary, "--long")
