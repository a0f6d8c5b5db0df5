"""The program of docs/guides/task-queue.md."""

import guides


def test_celery(addresses: list[str]) -> None:
    status, output = guides.run("task_queue.py", [f"amqp://{addresses[0]}"])
    assert status == 0 and "Traceback" not in output, output
