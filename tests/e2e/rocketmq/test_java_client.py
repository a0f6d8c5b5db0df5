"""The official Java client gets the same results as from Apache RocketMQ."""

from pathlib import Path

import pytest

from benchmarks.apache_rocketmq import SHORT_RUN_OPTIONS
from benchmarks.rocketmq_client import SOURCES, program

from .recorded import compare
from .servers import Target

pytestmark = [pytest.mark.full, pytest.mark.slow(2)]
# RocketMQ reports the client's mistake as an error of its own.
DIFFERENCES = {r"(recall after delivery:) InternalErrorException 50001": r"\1 BadRequestException 40000"}

RECORDED = SOURCES / "scenario.rocketmq.txt"
PARTITIONED = {"fifo", "push", "transaction", "recall"}


def run_scenario(target: Target, home: Path) -> list[str]:
    results = []
    with program(home, SHORT_RUN_OPTIONS, "Scenario", target.addresses[0]) as process:
        for line in process.stdout or ():
            match line.split():
                case ["topic", name, kind]:
                    print(target.admin.topic(name, kind, 3 if name in PARTITIONED else 1), file=process.stdin)
                case ["group", name, topic, kind, attempts]:
                    print(target.admin.group(name, topic, kind == "FIFO", int(attempts)), file=process.stdin)
                case ["result", *_]:
                    results.append(line.removeprefix("result "))
        assert process.wait() == 0
    return results


def test_the_results_equal_the_recorded_ones(target: Target, pytestconfig: pytest.Config, tmp_path: Path) -> None:
    compare(results := run_scenario(target, tmp_path), RECORDED, pytestconfig, DIFFERENCES)
    print(f"figure: {len(results)} results of the Java client equal those of Apache RocketMQ")
