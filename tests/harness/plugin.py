"""The pytest plugin: options, tiers, the order of tests, and what counts as skipped."""

import os
from collections import defaultdict
from collections.abc import Generator
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling

from .object_class import OBJECT_STORE
from .report import NOT_POSSIBLE, Report, unit_of
from .tools import TESTS, MissingTool, NotPossible

pytest_plugins = ["harness.fixtures"]
# A test that uses one of these, even through another fixture, belongs to the tier `full`.
FULL_FIXTURES = {"etcd", "classpath", "scenario_consumer", "package_index", "s3", "mounts", "tables_program"}
# The tiers that each value of --tier runs.
SELECTED = {"default": {"default"}, "full": {"full"}, "all": {"default", "full"}, "long": {"default", "full", "long"}}
# These end a test that hangs. They include the installation of its tools.
TIMEOUTS_S = {"default": 600, "full": 2400, "long": 4 * 3600}


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("geminga").addoption
    add("--tier", choices=list(SELECTED), default="all", help="`all` runs `default` and `full`; `long` runs all three")
    add("--feature", action="append", default=[], help="run only the tests of this feature; may be repeated")
    add("--seed", type=int, help="the seed of the tests that draw random numbers")
    add("--reference", action="store_true", help="test a protocol's original server, such as Apache Kafka, instead")
    add("--record", action="store_true", help="with --reference, record the results of Apache RocketMQ again")
    add("--pulsar", nargs=2, metavar=("URL", "HTTP"), help="a running Apache Pulsar, for `topics` and `replication`")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput") and not config.option.collectonly and not config.option.help:
        config.pluginmanager.register(Report(config))


def tier_of(test: pytest.Item) -> str:
    if test.get_closest_marker("long"):
        return "long"
    needs_tools = FULL_FIXTURES.intersection(getattr(test, "fixturenames", ()))
    return "full" if needs_tools or test.get_closest_marker("full") else "default"


def features_of(test: pytest.Item) -> set[str]:
    return {*test.path.parent.relative_to(TESTS).parts, *(name for mark in test.iter_markers("feature") for name in mark.args)}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """A test that is outside the default tier anyway runs only on the cluster."""
    if "topology" not in metafunc.fixturenames:
        return
    topologies = [pytest.param("cluster", marks=pytest.mark.full)]
    if metafunc.config.getoption("reference"):
        topologies = [pytest.param("reference", marks=pytest.mark.full)]
    elif tier_of(metafunc.definition) == "default":
        topologies.append(pytest.param("standalone"))
    metafunc.parametrize("topology", topologies, indirect=True, scope="module")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tier, features = config.getoption("tier"), set(config.getoption("feature"))
    wanted = [test for test in items if tier_of(test) in SELECTED[tier] and (not features or features & features_of(test))]
    if config.getoption("pulsar") or config.getoption("reference"):
        wanted = [test for test in wanted if not test.get_closest_marker("only_geminga")]
    if OBJECT_STORE:
        wanted = [test for test in wanted if not test.get_closest_marker("needs_bookies")]
    config.hook.pytest_deselected(items=list(set(items) - set(wanted)))
    minutes: dict[str, float] = defaultdict(float)
    for test in wanted:
        if not test.get_closest_marker("timeout"):
            test.add_marker(pytest.mark.timeout(TIMEOUTS_S["long" if tier == "long" else tier_of(test)]))
        if slow := test.get_closest_marker("slow"):
            minutes[unit_of(test.nodeid)] = slow.args[0]
    items[:] = sorted(wanted, key=lambda test: (-minutes[unit_of(test.nodeid)], unit_of(test.nodeid)))


class Scheduler(LoadScopeScheduling):  # type: ignore[misc]
    """Hands out units in the order of collection."""

    def _split_scope(self, nodeid: str) -> str:
        return unit_of(nodeid)

    def _reschedule(self, node: Any) -> None:
        # A worker starts a test only when it knows the next one. Any more in its queue could wait while other workers idle.
        if not self.workqueue or self._pending_of(self.assigned_work[node]) < 2:
            super()._reschedule(node)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduler:
    config.option.loadscopereorder = False
    return Scheduler(config, log)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    error = call.excinfo.value if call.excinfo else None
    if isinstance(error, NotPossible):
        report.outcome, report.longrepr = "skipped", (str(item.path), 0, f"{NOT_POSSIBLE}{error}")
    elif isinstance(error, MissingTool) or report.skipped:
        reason = f"left out: {error}"
        if os.environ.get("CI"):
            report.outcome, report.longrepr = "failed", reason
        else:
            report.outcome, report.longrepr = "skipped", (str(item.path), 0, reason)
    return report
