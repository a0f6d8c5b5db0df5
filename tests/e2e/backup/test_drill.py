"""Runs the drill of the manual."""

import os
import subprocess

import pytest

from e2e.guides.readme import BLOCK
from harness.cluster import Cluster
from harness.ports import free_port
from harness.tools import REPOSITORY
from harness.waiting import TIMEOUT_S

# Replaces the default ports.
PRELUDE = """
geminga() {{
  case "$1 $2" in
    "cluster up") "{binary}" "$@" --etcd "{etcd}" --pulsar-port {pulsar} --http-port {http} ;;
    "cluster "* | "admin accept-metadata") "{binary}" "$@" ;;
    "consume "*) "{binary}" "$@" --http http://127.0.0.1:{http} --idle-timeout {timeout}s >>consumed ;;
    *) "{binary}" "$@" --http http://127.0.0.1:{http} ;;
  esac
}}
"""


@pytest.mark.slow(1)
def test_the_messages_survive_the_loss_of_etcd_and_of_the_cluster(binary, etcd, tmp_path):
    script = dict(BLOCK.findall((REPOSITORY / "docs/operations/recovery.md").read_text()))["drill"]
    prelude = PRELUDE.format(binary=os.path.abspath(binary), etcd=etcd, pulsar=free_port(), http=free_port(), timeout=TIMEOUT_S)
    with Cluster(binary, tmp_path / "old"), Cluster(binary, tmp_path / "new"):
        subprocess.run(["bash", "-ec", prelude + script], cwd=tmp_path, check=True, timeout=5 * TIMEOUT_S)
    assert (tmp_path / "consumed").read_text().split() == [str(number) for number in range(1, 26)]
