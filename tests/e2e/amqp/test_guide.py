"""The program of docs/guides/task-queue.md."""

import sys

from harness.processes import run
from harness.tools import GUIDES


def test_celery(addresses: list[str]) -> None:
    run(sys.executable, GUIDES / "task_queue.py", f"amqp://{addresses[0]}")
