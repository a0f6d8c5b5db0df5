"""Runs the tests of the six protocols on servers without bookies."""

import os
import subprocess
import sys

import pytest

from harness.tools import TESTS

pytestmark = pytest.mark.slow(3)
FEATURES = ["pulsar", "topics", "transactions", "kafka", "mqtt", "amqp", "nsq", "rocketmq", "mixed"]
SAMPLE = ["mixed/test_all_pairs.py", "mixed/test_hidden_messages.py", "kafka/test_transactions.py", "topics/test_compaction.py"]


def run(store, tmp_path, paths, tier):
    command = [sys.executable, "-m", "pytest", "-q", "--numprocesses=4", f"--basetemp={tmp_path}/data", f"--tier={tier}"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    done = subprocess.run(
        [*command, *(str(TESTS / "e2e" / path) for path in paths)],
        env=environment | {"GEMINGA_TEST_OBJECT_STORE": store.url, "GEMINGA_TEST_TIMEOUT_S": "180"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0 and "put" in store.proxy.seen, done.stdout[-8000:]


def test_a_sample(store, tmp_path):
    run(store, tmp_path, SAMPLE, "default")


@pytest.mark.long
@pytest.mark.parametrize("feature", FEATURES)
def test_all(store, tmp_path, feature):
    run(store, tmp_path, [feature], "all")
