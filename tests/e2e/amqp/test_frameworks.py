"""Small applications in Spring AMQP, Hop, amqplib, and Celery with Flower, with default settings."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from celery import Celery

from benchmarks.apache_kafka import SHORT_RUN_OPTIONS
from harness import tools
from harness.ports import free_port
from harness.processes import capture
from harness.rest import get_text
from harness.waiting import TIMEOUT_S, wait_until

from .clients import Amqp
from .management import Api

pytestmark = [pytest.mark.full, pytest.mark.slow(1)]
HERE, SPRING = Path(__file__).parent, tools.CLIENTS / "java-spring-amqp"


@pytest.mark.timeout(180, func_only=True)
def test_spring(api: Api, tmp_path: Path) -> None:
    jars = tools.install_jars("spring-boot", "3.5.16", SPRING / "pom.xml")
    tools.compile_java(jars, tmp_path, SPRING / "SpringApp.java")
    command = [tools.java(), *SHORT_RUN_OPTIONS, "-cp", f"{tmp_path}:{jars}/*", "app.SpringApp"]
    status, output = capture(*command, f"--spring.rabbitmq.addresses={api.address}")
    assert status == 0 and "Received event REQUEST poison" in output and " ERROR " not in output, output


@pytest.mark.timeout(180, func_only=True)
def test_hop(administrator: Api, tmp_path: Path) -> None:
    sources = tools.CLIENTS / "java-hop"
    jars = tools.install_jars("hop", "5.4.0", sources / "pom.xml")
    tools.compile_java(jars, tmp_path, sources / "HopCalls.java")
    command = [tools.java(), *SHORT_RUN_OPTIONS, "-cp", f"{tmp_path}:{jars}/*", "HopCalls"]
    with Amqp(administrator.address) as amqp:
        amqp.channel()
        status, output = capture(*command, f"{administrator.url}/api/")
    results = [line.removeprefix("result ") for line in output.splitlines() if line.startswith("result ")]
    assert (status, results) == (0, (sources / "results.txt").read_text().splitlines()), output


def test_amqplib(api: Api) -> None:
    variables = os.environ | {"NODE_PATH": str(tools.install_from_npm("amqplib", "0.10.9"))}
    command = ["node", str(HERE / "amqplib_app.js"), f"amqp://{api.address}"]
    assert subprocess.check_output(command, env=variables, text=True, timeout=TIMEOUT_S) == "Received task!\n"


def test_celery_with_flower(api: Api) -> None:
    url, port, flower = f"amqp://{api.address}", free_port(), tools.install_from_pypi("flower", "2.0.1")
    variables = os.environ | {"CELERY_BROKER_URL": url, "PYTHONPATH": str(flower), "FLOWER_UNAUTHENTICATED_API": "true"}
    management = f"{api.url.replace('://', '://guest:guest@')}/api/"

    def shown(path: str) -> str:
        return get_text(f"http://127.0.0.1:{port}/api/{path}")

    with ExitStack() as stack:
        for flags in ("worker -E -c 1 -P threads", f"flower --address=127.0.0.1 --port={port} --broker_api={management}"):
            command = [sys.executable, "-B", "-m", "celery", "-q", "-A", "countdown_tasks", *flags.split()]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=HERE, env=variables)).kill)
        wait_until(lambda: "active_queues" in shown("workers?refresh=1"), "Flower sees the worker", ignoring=(OSError,))
        client = stack.enter_context(Celery(broker=url, backend="rpc://"))
        task = client.send_task("double", (21,))
        assert task.get(TIMEOUT_S) == 42
        wait_until(lambda: json.loads(shown("tasks")).get(task.id, {}).get("state") == "SUCCESS", "Flower sees the task")
        api.await_fields("queues/%2F/celery", consumers=1, messages=0)
        (queue,) = json.loads(shown("queues/length"))["active_queues"]
        assert (queue["name"], queue["messages"], queue["consumers"]) == ("celery", 0, 1)
