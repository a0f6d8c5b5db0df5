"""Runs Celery tasks on two workers. One worker is killed during a task, and the other runs that task again."""

import argparse
import os
import signal
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path

from celery import Celery, current_task

TIMEOUT_S = 120

app = Celery("task_queue", backend="rpc://")
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    worker_prefetch_multiplier=1,
)


def square(number: int, crash: bool = False) -> int:
    if crash and not current_task.request.delivery_info["redelivered"]:
        os.kill(os.getpid(), signal.SIGKILL)
    return number * number


square_task = app.task(square, name="square")


def start_worker(name: str, queue: str) -> subprocess.Popen[bytes]:
    flags = f"--quiet --app task_queue worker --hostname {name} --queues {queue} --pool solo --task-events"
    return subprocess.Popen([sys.executable, "-B", "-m", "celery", *flags.split()], cwd=Path(__file__).parent)


def main() -> None:
    queue = f"tasks-{uuid.uuid4().hex[:8]}"
    names = [f"{name}@{queue}" for name in ("first", "second")]
    results = [square_task.apply_async((number,), {"crash": number == 7}, queue=queue) for number in range(20)]
    with ExitStack() as stack:
        workers = [stack.enter_context(start_worker(name, queue)) for name in names]
        for worker in workers:
            stack.callback(worker.kill)
        if [result.get(TIMEOUT_S) for result in results] != [number * number for number in range(20)]:
            sys.exit("wrong: a task has another result")
        alive = app.control.ping(names, timeout=TIMEOUT_S, limit=1)
        if not alive or [worker.poll() for worker in workers].count(-signal.SIGKILL) != 1:
            sys.exit("wrong: exactly one worker should be left")
        print(f"{len(results)} tasks are done; one worker was killed, and {min(alive[0])} still answers")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", nargs="?", default="amqp://127.0.0.1:5672")
    # The workers inherit the variable.
    os.environ["CELERY_BROKER_URL"] = parser.parse_args().url
    main()
