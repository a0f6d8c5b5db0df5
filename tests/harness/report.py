"""Prints one line for each finished unit of tests, and the totals as the last line."""

from collections import Counter, defaultdict
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest

NOT_POSSIBLE = "not possible here: "
# Lines of a test's output that are shown although it passes.
SHOWN = ("figure: ", "left out: ", NOT_POSSIBLE)


def unit_of(nodeid: str) -> str:
    """Returns the name of the tests that run together in one worker: a Python file, or a part of a Rust test binary."""
    file, _, test = nodeid.partition("::")
    return f"rust {test.partition('[')[2].rstrip(']') or test}" if file == "test_rust.py" else file


@dataclass
class Unit:
    counts: Counter[str] = field(default_factory=Counter)
    seconds: float = 0
    notes: list[str] = field(default_factory=list)


class Report:
    """A test that stands for several, such as a Rust binary, records their outcomes as the property `counts`."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.remaining: Counter[str] = Counter()
        self.units: dict[str, Unit] = defaultdict(Unit)

    def write(self, line: str) -> None:
        writer = self.config.get_terminal_writer()
        writer.line(f"\n{line}" if writer.width_of_current_line else line)
        writer.flush()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.pytest_xdist_node_collection_finished([item.nodeid for item in session.items])

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        self.remaining = self.remaining or Counter(map(unit_of, ids))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.units[report.nodeid].counts["failed"] += report.failed

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self) -> Generator[None, Any, Any]:
        """Removes pytest's dots."""
        category, _, word = yield
        return category, "", word

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = unit_of(report.nodeid)
        unit = self.units[name]
        unit.seconds += report.duration
        if report.when == "call" or not report.passed:
            recorded: Any = dict(report.user_properties).get("counts", {})
            unit.counts += Counter(recorded) | Counter([report.outcome])
            unit.notes += [line.removeprefix("figure: ") for line in report.capstdout.splitlines() if line.startswith(SHOWN)]
        if report.failed:
            summary = getattr(getattr(report.longrepr, "reprcrash", None), "message", report.longreprtext).partition("\n")[0]
            unit.notes.append(f"{report.nodeid.partition('::')[2]}: {summary[:200]}")
            unit.notes += [f"  {line[:200]}" for line in report.capstdout.rstrip().splitlines()[-4:]]
        elif isinstance(report.longrepr, tuple):
            unit.notes.append(report.longrepr[2])
        if report.when not in ("setup", "call"):
            self.remaining[name] -= 1
            if not self.remaining[name]:
                self.show(name, unit)

    def show(self, name: str, unit: Unit) -> None:
        word = "FAIL" if unit.counts["failed"] else "ok" if unit.counts["passed"] else "skip"
        counts = ", ".join(f"{count} {outcome}" for outcome, count in unit.counts.items())
        total = len(self.remaining)
        self.write(f"{word:<5} [{total - len(+self.remaining)}/{total}] {name}: {counts} ({unit.seconds:.0f} s)")
        for note in dict.fromkeys(unit.notes):
            self.write(f"      {note}")

    def pytest_unconfigure(self) -> None:
        totals = {
            outcome: sum(unit.counts[outcome] for unit in self.units.values()) for outcome in ("passed", "failed", "skipped")
        }
        self.write(", ".join(f"{count} {outcome}" for outcome, count in totals.items()))
