"""Checks tests/bench without Pulsar and without judging speed."""

import re
import shutil
import subprocess
import unittest
from dataclasses import replace
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

import pytest

from harness.processes import capture, run
from harness.tools import REPOSITORY

from . import geminga, load, report
from .catalog import WORKLOADS, Stage
from .plan import SHORT, SMOKE
from .results import Outcome, Results, Sample
from .runner import Runner

pytestmark = [pytest.mark.full, pytest.mark.slow(3)]


def example_results() -> Results:
    """Every figure has the paired ratios 2, 3 and 10, whose median differs from the ratio of the medians."""

    def samples(*values: float) -> list[Sample]:
        fixed = {"seconds": 2.0, "client_cpu_seconds": 1.0, "lateness_p99_ms": 0.1, "disk_settled": True}
        return [fixed | {metric.key: value for workload in WORKLOADS for metric in workload.targets} for value in values]

    outcomes = {
        workload.name: Outcome(
            samples(100.0, 300.0, 250.0), samples(50.0, 100.0, 25.0), samples(1.0, 2.0, 4.0) * workload.is_latency
        )
        for workload in WORKLOADS
    }
    return Results(SHORT, "an example machine", "examples", "Pulsar", outcomes)


class BenchTest(unittest.TestCase):
    @pytest.fixture(autouse=True)
    def prepare(self, binary: str, tmp_path: Path) -> None:
        self.binary, self.directory = Path(binary), tmp_path
        self.saved = self.directory / "results.json"
        self.page = Path(shutil.copy(REPOSITORY / "docs/reference/performance.md", self.directory))
        self.original = self.page.read_text()

    def bench(self, *arguments: str | Path, status: int = 0) -> None:
        done = subprocess.run([REPOSITORY / "tests/bench", "--docs", self.directory, *arguments], capture_output=True, text=True)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)

    def render(self, results: Results, status: int = 0) -> str:
        results.save(self.saved)
        self.bench("--report", self.saved, status=status)
        return self.page.read_text()

    @pytest.mark.usefixtures("etcd", "s3")
    def test_every_workload_runs(self) -> None:
        self.bench("--smoke", "--binary", self.binary, "--baseline", self.binary, "--output", self.saved)
        outcomes = Results.read(self.saved).outcomes
        for workload in WORKLOADS:
            outcome = outcomes[workload.name]
            counts = (len(outcome.subject), len(outcome.reference), len(outcome.floor))
            self.assertEqual(counts, (1, int(workload.stage is not Stage.DISK), int(workload.is_latency)), workload.name)
        self.assertEqual(outcomes["latency"].floor[0]["published"], outcomes["latency"].subject[0]["published"])
        self.assertEqual(outcomes["fan-out"].subject[0]["delivered"], SMOKE.subscriptions * SMOKE.fan_out_messages)
        for name, count in (("scale-topics", "published"), ("scale-subscriptions", "delivered"), ("scale-backlog", "delivered")):
            self.assertEqual(outcomes[name].subject[0][count], 10 * outcomes[name].reference[0][count])
        self.assertEqual(self.page.read_text(), self.original)

    def test_failed_sends_and_wrong_deliveries_fail_the_load(self) -> None:
        with geminga.standalone(self.binary, self.directory) as service:
            with self.assertRaisesRegex(RuntimeError, "cannot publish"):
                load.run(service, SMOKE, size=6 << 20, messages=1)
            for topic in ("short", "repeated", "repeated"):
                load.run(service, SMOKE, mode="fill", topic=topic, size=100, messages=5)
            with self.assertRaisesRegex(RuntimeError, "100 bytes instead of 200"):
                load.run(service, SMOKE, mode="drain", topic="short", size=200, messages=5)
            with self.assertRaisesRegex(RuntimeError, "each of 10 messages once"):
                load.run(service, SMOKE, mode="drain", topic="repeated", size=100, messages=10)

    def test_sides_alternate_and_a_failure_keeps_other_results(self) -> None:
        runner = Runner([self.binary], self.directory, Results(replace(SMOKE, latency_rounds=3), "", "", "Pulsar"), self.saved)
        samples = ({"p99_ms": float(turn)} for turn in range(9))
        with mock.patch.object(runner, "floor", samples.__next__):
            for workload in WORKLOADS[1:3]:  # The second one fails, because no samples remain.
                runner.alternate(workload, [samples.__next__] * 2)
        good, failed = Results.read(self.saved).outcomes.values()
        turns = [[sample["p99_ms"] for sample in side] for side in (good.subject, good.reference, good.floor)]
        self.assertEqual(turns, [[0, 4, 6], [1, 3, 7], [2, 5, 8]])
        self.assertTrue(failed.error)

    def test_report_replaces_only_the_marked_text(self) -> None:
        page = self.render(example_results())
        self.assertEqual(page.split(report.BEGIN)[0], self.original.split(report.BEGIN)[0])
        self.assertEqual(page.split(report.END)[1], self.original.split(report.END)[1])
        self.assertEqual(self.render(example_results()), page)

    def test_report_compares_medians_with_targets(self) -> None:
        page = self.render(example_results())
        for label, verdict in [
            ("Publish 1 KiB, batched | msg/s", "≥ 2×: met | 0.50 / 0.50 cores"),
            ("Publish 1 KiB, batched | msg per CPU-second", "≥ 6×: **missed**, uncertain"),
            (
                "1 000 msg/s over 1 000 topics | p99, ms",
                "≤ 0.5×: **missed** | 0.10 / 0.10 ms late | 2.00 (1.00 to 4.00) | 300 / 100 / 4.00",
            ),
            ("Three bookies | p99, ms", "≤ 2×: **missed**, uncertain"),
            ("Publish 1 KiB, batched | msg per CPU-second", "≥ 0.8×: met"),
            ("10 000 idle connections | memory, MB", "≤ 200: **missed**, uncertain"),
            ("After the workloads above | memory, MB", "≤ 300: met"),
            ("topics | time, s", "≤ 10×: met"),
        ]:
            self.assertIn(f"{label} | 250 | 50.0 | 3.00× (2.00 to 10.00) | {verdict} |", page)
        for name in report.CHARTS:
            self.assertIn(f"]({name})", page)
            self.assertIn("3.00× missed", ElementTree.parse(self.directory / name).getroot().itertext())

    def test_only_a_complete_run_against_pulsar_is_published(self) -> None:
        partial, failed, baseline, smoke = (example_results() for _ in range(4))
        del partial.outcomes["drain"]
        failed.outcomes["drain"].error = "example"
        baseline.reference = "Baseline"
        smoke.plan = SMOKE
        for results, status in ((partial, 0), (failed, 1), (baseline, 0), (smoke, 0)):
            self.assertEqual(self.render(results, status), self.original)


@pytest.mark.usefixtures("etcd")
def test_failover_benchmark(binary: str) -> None:
    flags = ("--parts=failover", "--failover-topics=20", "--warm-up=1")
    status, output = capture(REPOSITORY / "tests/bench", "elastic", binary, *flags)
    assert status == 0, output
    assert re.search(r"all of 20 topics serve again \|.*server CPU: bookie-0 .* broker-1 .* etcd-0 .*client CPU", output), output


@pytest.mark.parametrize(
    "protocol",
    [
        *(pytest.param(name, marks=[pytest.mark.full, pytest.mark.feature(name)]) for name in ("mqtt", "amqp", "nsq")),
        *(pytest.param(name, marks=[pytest.mark.long, pytest.mark.feature(name)]) for name in ("kafka", "rocketmq")),
        "nats",
        "cores",
        # The release build of the bare loop takes minutes.
        pytest.param("limit", marks=pytest.mark.long),
        pytest.param("cliffs", marks=[pytest.mark.full, pytest.mark.feature("kafka")]),
    ],
)
def test_protocol_benchmark(binary: str, protocol: str) -> None:
    run(REPOSITORY / "tests/bench", protocol, binary, "--smoke")
