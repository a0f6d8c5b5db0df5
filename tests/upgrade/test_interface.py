"""A build keeps the interface of earlier releases: it may add to their lists, but not remove or change a line."""

from pathlib import Path

import pytest

from harness.tools import REPOSITORY

from . import command_line, observe
from .releases import RELEASES

each_release = pytest.mark.parametrize("release", RELEASES, ids=str)
since_0_2 = pytest.mark.parametrize("release", RELEASES[1:], ids=str)


def assert_kept(release, seen):
    """`seen` has the build's lines by the name of their list."""
    lost = []
    for name, lines in seen.items():
        for index, line in enumerate(release.lines(name)):
            if name.startswith("routes"):
                if line != lines[index]:
                    lost.append(f"{name}.txt: {line}: the status is now {lines[index].split()[0]}")
            elif line not in lines:
                lost.append(f"{name}.txt: {line}")
    assert not lost, "\n  ".join([f"missing or changed since {release}:", *lost])


@each_release
def test_commands_and_flags(binary, release):
    listed = set(command_line.listed(binary))
    assert [line for line in release.lines("commands") if line not in listed and not command_line.accepted(binary, line)] == []


@since_0_2
def test_aliases(binary, release):
    assert [line for line in release.lines("aliases") if not command_line.accepted(binary, line)] == []


@since_0_2
def test_arguments_and_defaults(binary, release):
    assert_kept(release, {"arguments": set(command_line.arguments(binary)), "defaults": set(command_line.defaults(binary))})


@each_release
def test_error_codes(release):
    assert_kept(release, {"errors": observe.error_codes(REPOSITORY)})


@each_release
def test_rare_names(binary, release):
    program = Path(binary).read_bytes()
    assert [name for name in release.lines("rare-names") if name.removesuffix("_total").encode() not in program] == []


@each_release
def test_standalone(binary, release, tmp_path):
    assert_kept(release, observe.standalone(binary, release, tmp_path))


@since_0_2
def test_protocols(binary, release, tmp_path):
    assert_kept(release, observe.protocols(binary, release, tmp_path))


@since_0_2
def test_standalone_with_tls(binary, release, tmp_path):
    assert_kept(release, observe.standalone_with_tls(binary, release, tmp_path))


@each_release
def test_cluster(binary, etcd, release, tmp_path):
    assert_kept(release, observe.cluster(binary, release, tmp_path))


@since_0_2
def test_bookie(binary, etcd, release, tmp_path):
    assert_kept(release, observe.bookie(binary, release, tmp_path))


@since_0_2
def test_cluster_with_tls(binary, etcd, release, tmp_path):
    assert_kept(release, observe.cluster_with_tls(binary, release, tmp_path))
