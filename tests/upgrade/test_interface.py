"""A build keeps the interface of earlier releases: it may add to their lists, but not remove or change a line.

Releases with the same ports share a server, which gets the settings and the requests of the newest of them.
"""

from collections.abc import Collection, Mapping
from itertools import groupby, pairwise
from pathlib import Path

import pytest

from harness.tools import REPOSITORY

from . import command_line, observe
from .releases import RELEASES, Release

GROUPS = [list(group) for _, group in groupby(RELEASES, key=lambda release: release.ports)]

# The default is now 0: an existing store keeps its shards, and a new one has one shard until the cluster level is raised.
REPLACED_DEFAULTS = {"geminga bookie --shards default 1", "bookie.store.shards = 1"}


def name_of(releases: list[Release]) -> str:
    return "+".join(map(str, releases))


each_group = pytest.mark.parametrize("releases", GROUPS, ids=name_of)
since_0_2 = pytest.mark.parametrize("releases", GROUPS[1:], ids=name_of)


def lost_lines(release: Release, name: str, lines: Collection[str]) -> list[str]:
    if not name.startswith("routes"):
        return [line for line in release.lines(name) if line not in lines]
    # A later release may insert requests, but the earlier ones keep their order.
    remaining, lost = (line.split(" ", 1) for line in lines), []
    for status, request in (line.split(" ", 1) for line in release.lines(name)):
        now = next((found for found, sent in remaining if sent == request), "unknown: the request was not sent")
        if status not in (now, *observe.UNAVAILABLE):
            lost.append(f"{status} {request}: the status is now {now}")
    return lost


def assert_kept(releases: list[Release], seen: Mapping[str, Collection[str]]) -> None:
    """`seen` has the build's lines by the name of their list."""
    lost = [
        f"{release}/{name}.txt: {line}" for release in releases for name in seen for line in lost_lines(release, name, seen[name])
    ]
    assert not lost, "\n  ".join(["missing or changed:", *lost])


def all_lines(releases: list[Release], name: str) -> list[str]:
    return sorted({line for release in releases for line in release.lines(name)})


def test_commands_and_flags(binary: str) -> None:
    listed = set(command_line.listed(binary))
    assert [
        line for line in all_lines(RELEASES, "commands") if line not in listed and not command_line.accepted(binary, line)
    ] == []


def test_aliases(binary: str) -> None:
    assert [line for line in all_lines(RELEASES[1:], "aliases") if not command_line.accepted(binary, line)] == []


def test_arguments_and_defaults(binary: str) -> None:
    seen = {"arguments": command_line.arguments(binary), "defaults": command_line.defaults(binary)}
    assert_kept(RELEASES[1:], {name: {*lines, *REPLACED_DEFAULTS} for name, lines in seen.items()})


def test_error_codes() -> None:
    assert_kept(RELEASES, {"errors": observe.error_codes(REPOSITORY)})


def test_rare_names(binary: str) -> None:
    program = Path(binary).read_bytes()
    assert [name for name in all_lines(RELEASES, "rare-names") if name.removesuffix("_total").encode() not in program] == []


def test_each_release_has_the_settings_of_the_previous_one() -> None:
    for previous, release in pairwise(RELEASES):
        assert_kept([previous], {"settings": release.lines("settings")})


@each_group
def test_standalone(binary: str, releases: list[Release], tmp_path: Path) -> None:
    assert_kept(releases, observe.standalone(binary, releases[-1], tmp_path))


@since_0_2
def test_protocols(binary: str, releases: list[Release], tmp_path: Path) -> None:
    assert_kept(releases, observe.protocols(binary, releases[-1], tmp_path))


@since_0_2
def test_standalone_with_tls(binary: str, releases: list[Release], tmp_path: Path) -> None:
    assert_kept(releases, observe.standalone_with_tls(binary, releases[-1], tmp_path))


@each_group
def test_cluster(binary: str, etcd: str, releases: list[Release], tmp_path: Path) -> None:
    assert_kept(releases, observe.cluster(binary, releases[-1], tmp_path))


@since_0_2
def test_bookie(binary: str, etcd: str, releases: list[Release], tmp_path: Path) -> None:
    assert_kept(releases, observe.bookie(binary, releases[-1], tmp_path))


@since_0_2
def test_cluster_with_tls(binary: str, etcd: str, releases: list[Release], tmp_path: Path) -> None:
    assert_kept(releases, observe.cluster_with_tls(binary, releases[-1], tmp_path))
