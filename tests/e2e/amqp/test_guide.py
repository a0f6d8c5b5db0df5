"""The program of docs/guides/task-queue.md."""

import sys

from harness.processes import capture
from harness.tools import GUIDES


def test_celery(addresses: list[str]) -> None:
    status, output = capture(sys.executable, GUIDES / "task_queue.py", f"amqp://{addresses[0]}")
    assert status == 0 and "Traceback" not in output, output
