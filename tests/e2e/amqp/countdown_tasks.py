"""A Celery application for workers that hold tasks with a countdown."""

from celery import Celery

app = Celery("countdown_tasks", backend="rpc://")


def double(number: int) -> int:
    return 2 * number


task = app.task(double, name="double")
