"""A new backup replaces damaged files, and pruning waits for a whole one."""

import pytest

from harness.waiting import wait_until

from .deployments import ledger_objects


def flip(file, offset=-1):
    contents = bytearray(file.read_bytes())
    contents[offset] ^= 1
    file.write_bytes(contents)


def ids(case):
    return [backup["id"] for backup in case.backups.run("list")]


@pytest.fixture
def chunks(case):
    """Three backups, each of which has added a chunk with five messages."""
    case.keep_messages()
    for first in (0, 5, 10):
        case.publish(range(first, first + 5))
        case.back_up()
    return case.backups.chunks()


def assert_restores(case, count):
    case.backups.run("verify")
    case.restore_copy()
    assert case.read(case.copy) == case.read(case.name)
    assert case.numbers(case.copy) == list(range(count))


def test_the_next_backup_replaces_the_chunks_that_verify_has_named(case, chunks):
    flip(chunks[0])
    flip(chunks[2])
    refusal = case.backups.refusal("verify")
    assert [str(chunk) in refusal for chunk in chunks] == [True, False, True]
    case.back_up()
    assert case.backups.chunks() == chunks
    case.backups.run("verify", f"--backup={ids(case)[0]}")
    assert_restores(case, 15)
    assert case.back_up()["copiedBytes"] == 0


@pytest.mark.parametrize("missing", [[0], [1], [2], [0, 1], [0, 1, 2]], ids=str)
def test_the_next_backup_replaces_missing_chunks(case, chunks, missing):
    for number in missing:
        chunks[number].unlink()
    case.publish([15])
    case.back_up()
    assert_restores(case, 16)


@pytest.mark.parametrize("offset", [0, 8, 30, -1], ids=["magic", "version", "head", "body"])
def test_keep_finds_damage_that_nobody_has_reported(case, chunks, offset):
    flip(chunks[1], offset)
    newest = case.back_up("--keep=1")
    assert ids(case) == [newest["id"]]
    assert_restores(case, 15)


def test_prune_deletes_nothing_while_the_newest_backup_is_damaged(case, chunks):
    before = ids(case)
    flip(chunks[2])
    assert str(chunks[2]) in case.backups.refusal("prune", "--keep=1")
    assert ids(case) == before


@pytest.mark.parametrize("pattern", ["backups/*", "namespaces/*/*"])
def test_a_damaged_description_stops_no_later_backup(case, chunks, pattern):
    flip(max(case.backups.place.glob(pattern)))
    assert case.back_up("--keep=2")["copiedBytes"] == 0
    assert_restores(case, 15)


def test_the_chunk_of_a_compacted_view_is_replaced(case):
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    case.publish(range(35))
    case.rest("PUT", f"persistent/{case.name}/t/compaction")
    wait_until(lambda: case.rest("GET", f"persistent/{case.name}/t/compaction")["status"] == "SUCCESS", "compaction")
    case.back_up()
    (chunk,) = case.backups.place.glob("topics/*/view-*/*")
    flip(chunk)
    case.back_up("--keep=1")
    case.restore_copy()
    assert case.numbers(case.copy, is_read_compacted=True) == [32, 33, 34]


def test_nothing_is_pruned_for_a_backup_that_refers_to_a_missing_object(case):
    case.keep_messages()
    case.publish(range(15))
    first = case.back_up("--refer-to-offloaded")["id"]
    before = ledger_objects(case.server.root / "bucket")
    case.publish(range(15, 35))
    case.offload()
    for path in ledger_objects(case.server.root / "bucket") - before:
        path.unlink()
    refusal = case.backups.refusal("create", f"--namespace={case.name}", "--refer-to-offloaded", "--keep=1")
    assert "GM-6017" in refusal and "GM-6017" in case.backups.refusal("prune", "--keep=1"), refusal
    case.restore_copy(f"--backup={first}")
    assert case.numbers(case.copy) == [*range(15)]
