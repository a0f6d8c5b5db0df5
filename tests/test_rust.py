"""Runs the Rust test binaries that tests/run has built. This is the only place that selects Rust tests by name."""

import os
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest
from pytest import mark

from harness import cargo, tools
from harness.processes import capture
from harness.report import SHOWN

INJECTED_BUGS = r"museum|injected_bugs"
MIN_INJECTED_BUGS = 29
# A test belongs to the first group whose pattern occurs in `BINARY::PATH::OF::THE_TEST`.
GROUPS = {
    "enumeration": (
        r"every_call_of_the_disk_is_enumerated|no_crash_(in_a_ceremony|harms_a_ledger)|readmitting_a_ledger|a_larger_world",
        [mark.long, mark.slow(20)],
    ),
    "azure": (r"::real_azure_", [mark.long, mark.feature("clouds")]),
    "google": (r"::real_google_", [mark.long, mark.feature("clouds")]),
    "s3": (r"::real_s3_", [mark.full, mark.feature("tiering")]),
    "etcd": (r"^(e2e::)?cluster::|::etcd::(tests|differential)::", [mark.full, mark.slow(6)]),
    "brokers": (r"^broker_sim::", [mark.full, mark.slow(60)]),
    "simulation": (r"^(\w+::)?(crash|protocol_sim|network_sim)::", [mark.full, mark.slow(2)]),
    "explorers": (r"^geminga_bookie_client::exploration::|^geminga_broker_wal::simulation::", [mark.full, mark.slow(2)]),
    "tables": (r"^tidy::licences_of_the_tables", [mark.full]),
    "injected bugs": (INJECTED_BUGS, [mark.full]),
    "processes": (r"^process::", [mark.slow(5)]),
    "": (r"", [mark.slow(1.5)]),
}
# With --long these tests run once more, and freeze each etcd member for 30 s.
FROZEN_ETCD = r"^(e2e::)?cluster::.*frozen"
# With --long these tests run once more, with further seeds.
MORE_SEEDS = r"^(broker|network|protocol)_sim::no_schedule|^crash::no_crash_loses"
SEEDS = ["BROKER_SIM=100..700", "NETWORK_SIM=0..200", "PROTOCOL_SIM=0..2000", "CRASH_STATES=40000"]
# A binary that hangs must fail, and so be named, before the build machine gives up. The slowest one takes about six minutes.
TIMEOUT_S = 1200
BINARIES = cargo.built_binaries()
# pytest alone builds nothing, and so collects nothing here.
__test__ = bool(BINARIES)


def matching(binary: cargo.Binary, pattern: str) -> list[str]:
    return [test for test in binary.tests if re.search(pattern, f"{binary.name}::{test}")]


def group_of(binary: cargo.Binary, test: str) -> str:
    return next(group for group, (pattern, _) in GROUPS.items() if re.search(pattern, f"{binary.name}::{test}"))


def parts() -> Iterator[Any]:
    for binary in BINARIES:
        groups = defaultdict(list)
        for test in binary.tests:
            groups[group_of(binary, test)].append(test)
        for group, tests in groups.items():
            marks = [*GROUPS[group][1], mark.feature("rust", "unit") if binary.has_unit_tests else mark.feature("rust")]
            if mark.long not in marks:
                marks.append(mark.timeout(TIMEOUT_S))
            yield pytest.param(binary, group, tests, marks=marks, id=f"{binary.name}/{group}".rstrip("/"))
        if tests := matching(binary, FROZEN_ETCD):
            marks = [mark.long, mark.feature("rust", "cluster")]
            yield pytest.param(binary, "frozen", tests, marks=marks, id=f"{binary.name}/frozen")
        if tests := matching(binary, MORE_SEEDS):
            marks = [mark.long, mark.slow(600), mark.feature("seeds")]
            yield pytest.param(binary, "seeds", tests, marks=marks, id=f"{binary.name}/seeds")


def prepare(group: str) -> list[object]:
    """Installs the servers that a group needs, and returns the words that precede its command."""
    if group == "seeds":
        return ["env", *(f"GEMINGA_{setting}" for setting in SEEDS)]
    if group == "s3":
        tools.install_s3_server()
        return [tools.TESTS / "s3", "with"]
    if scheme := {"azure": "az", "google": "gs"}.get(group):
        tools.install_cloud_emulator(scheme)
        return [tools.TESTS / "clouds", "with", scheme]
    if group in ("etcd", "frozen"):
        # The tests report what is missing themselves.
        for version in ("3.4", "3.6"):
            with suppress(tools.MissingTool):
                tools.install_etcd(version)
        with suppress(tools.MissingTool):
            tools.require("openssl")
    return ["env", "GEMINGA_ETCD_FREEZE_S=30"] if group == "frozen" else []


@mark.parametrize(("program", "group", "tests"), list(parts()))
def test_binary(program: cargo.Binary, group: str, tests: list[str], record_property: Callable[[str, object], None]) -> None:
    names = [] if tests == program.tests else ["--exact", *tests]
    command = [*prepare(group), program.executable, "--show-output", *names]
    status, log = capture(*command, cwd=program.directory, environment={"CARGO_MANIFEST_DIR": program.directory})
    counts, left_out = cargo.outcomes(log), re.findall(r"^left out: .*", log, re.MULTILINE)
    counts.update(skipped=len(left_out), passed=-len(left_out))
    record_property("counts", dict(+counts))
    print(*(line for line in log.splitlines() if line.startswith(SHOWN)), sep="\n")
    if problem := cargo.problem(status, log, len(tests)):
        program.pass_marker.unlink(missing_ok=True)
        pytest.fail(problem, pytrace=False)
    assert not (counts["skipped"] and os.environ.get("CI")), f"{counts['skipped']} tests were left out: {left_out}"
    if not group:
        program.pass_marker.touch()
    if caught := set(tests) & set(matching(program, INJECTED_BUGS)):
        print(f"figure: {len(caught)} tests of injected bugs, each caught")


@mark.full
@mark.feature("rust")
def test_the_patterns_find_their_tests() -> None:
    """`test_binary` fails unless every listed test runs, so the injected bugs that are listed here do run."""
    assert {group_of(binary, test) for binary in BINARIES for test in binary.tests} == set(GROUPS)
    assert any(matching(binary, FROZEN_ETCD) for binary in BINARIES)
    assert any(matching(binary, MORE_SEEDS) for binary in BINARIES)
    groups = [group_of(binary, test) for binary in BINARIES for test in matching(binary, INJECTED_BUGS)]
    assert sum(mark.long not in GROUPS[group][1] for group in groups) >= MIN_INJECTED_BUGS, "injected bugs were left out"
