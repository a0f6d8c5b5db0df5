"""RabbitMQ's PerfTest, which uses the Java client."""

import subprocess
from pathlib import Path

import pytest

from benchmarks.apache_kafka import SHORT_RUN_OPTIONS
from harness import tools
from harness.waiting import TIMEOUT_S

pytestmark = [pytest.mark.full, pytest.mark.slow(1)]
RUNS = {
    "defaults": "",
    "quorum": "--quorum-queue --queue perf-quorum --confirm 100 --qos 100 --multi-ack-every 10",
    "queues": "--queue-pattern perf-%d --queue-pattern-from 1 --queue-pattern-to 4 -x 4 -y 4 --flag persistent --confirm 50",
    "transactions": "--ptxsize 50 --ctxsize 50 --type topic --flag mandatory",
}


@pytest.mark.parametrize("run", RUNS)
def test_perftest(addresses: list[str], run: str) -> None:
    jars = tools.install_jars("perf-test", "2.22.1", Path(__file__).with_name("pom.xml"))
    command = [tools.java(), *SHORT_RUN_OPTIONS, "-cp", f"{jars}/*", "com.rabbitmq.perf.PerfTest", *RUNS[run].split()]
    command += ["--uris", ",".join(f"amqp://{address}" for address in addresses), "--pmessages", "2000", "--cmessages", "2000"]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=2 * TIMEOUT_S)
    assert done.returncode == 0 and "Consumer reached message limit" in done.stdout, done.stdout
