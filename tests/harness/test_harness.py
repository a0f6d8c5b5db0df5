"""The harness's own guarantees."""

import os
import random
import shutil
from pathlib import Path

import pytest

from . import disk
from .cargo import Binary, problem
from .ports import free_port
from .server import Server
from .waiting import WaitTimeout, wait_until


def test_a_port_that_is_not_bound_yet_is_picked_once() -> None:
    state = random.getstate()
    first = free_port()
    random.setstate(state)
    assert free_port() != first


def test_a_timeout_names_the_last_ignored_error() -> None:
    with pytest.raises(WaitTimeout, match="a number.*invalid literal"):
        wait_until(lambda: int("x"), "a number", 0, ignoring=(ValueError,))
    with pytest.raises(ValueError):
        wait_until(lambda: int("x"), "a number")


def test_a_refused_start_shows_the_log(binary: str, tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="(?s)exit status 2.*--no-such-flag"):
        Server(binary, tmp_path / "data", flags=["--no-such-flag"]).start()


def test_a_rust_binary_fails_unless_it_runs_all_its_tests() -> None:
    passed = "test a ... ok\ntest result: ok. 1 passed; 0 failed; 0 ignored"
    assert problem(0, passed, 1) == ""
    assert problem(0, passed, 2) == "1 tests ran instead of 2"
    assert problem(-6, "test a ... ok\nstack overflow", 2) == "aborted with signal 6\nstack overflow"
    assert problem(0, "", 1) == "aborted with status 0"
    assert problem(101, "test a ... FAILED\ntest result: FAILED. 0 passed; 1 failed; 0 ignored", 1).startswith("failed: a\n")


def test_a_binary_has_passed_until_it_is_rebuilt(tmp_path: Path) -> None:
    binary = Binary("unit", str(tmp_path / "unit"), str(tmp_path), True, [])
    Path(binary.executable).touch()
    assert not binary.has_passed()
    binary.pass_marker.touch()
    os.utime(binary.pass_marker, (2, 2))
    for built, has_passed in (1, True), (3, False):
        os.utime(binary.executable, (built, built))
        assert binary.has_passed() == has_passed


def test_a_nearly_full_disk_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The total includes space that is reserved for others.
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (250, 84, 16))
    disk.require_space(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (250, 86, 14))
    with pytest.raises(RuntimeError, match="86 % full"):
        disk.require_space(tmp_path)


def test_only_the_logs_of_a_server_are_kept(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    for name in ("data/BALLAST", "data.log"):
        (tmp_path / name).touch()
    disk.delete_all_but_logs(tmp_path)
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == ["data.log"]
