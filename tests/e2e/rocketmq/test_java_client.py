"""The official Java client gets the same results as from Apache RocketMQ."""

import difflib
from pathlib import Path

import pytest

from benchmarks.apache_rocketmq import SHORT_RUN_OPTIONS
from benchmarks.rocketmq_client import SOURCES, program

from .servers import Target

pytestmark = [pytest.mark.full, pytest.mark.slow(2)]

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


def test_the_results_equal_the_recorded_ones(
    target: Target, is_reference: bool, pytestconfig: pytest.Config, tmp_path: Path
) -> None:
    results = run_scenario(target, tmp_path)
    if pytestconfig.getoption("record"):
        assert is_reference, "only the results of Apache RocketMQ may be recorded"
        RECORDED.write_text("".join(results))
    if changes := "".join(difflib.unified_diff(RECORDED.read_text().splitlines(True), results, "recorded", "this run", n=0)):
        pytest.fail(changes, pytrace=False)
    assert not [result for result in results if "FAILED" in result]
    print(f"figure: {len(results)} results of the Java client equal those of Apache RocketMQ")
