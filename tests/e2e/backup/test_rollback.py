"""Backups of a server whose data was replaced with an older copy."""

import shutil

import pytest

from harness.presets import standalone

from .case import Case


def restart(case, while_stopped):
    case.server.stop()
    while_stopped()
    case.server.start()


@pytest.mark.parametrize(
    ("later", "is_interrupted"),
    [(25, False), (15, False), (3, False), (0, False), (25, True)],
    ids=["longer", "as_long", "shorter", "nothing", "after_an_interrupted_backup"],
)
def test_an_increment_holds_nothing_that_was_rolled_back(binary, tmp_path, later, is_interrupted):
    data, snapshot = tmp_path / "data", tmp_path / "snapshot"

    def roll_back():
        shutil.rmtree(data)
        snapshot.rename(data)

    with standalone(binary, tmp_path) as server, Case(server, tmp_path / "backups") as case:
        case.keep_messages()
        case.publish(range(15))
        case.back_up()
        restart(case, lambda: shutil.copytree(data, snapshot))
        case.publish(range(100, 115))
        rolled_back = case.back_up()["id"]
        if is_interrupted:
            (case.backups.place / "backups" / rolled_back).unlink()
        restart(case, roll_back)
        case.publish(range(200, 200 + later))
        case.back_up()
        case.restore_copy()
        assert case.numbers(case.copy) == [*range(15), *range(200, 200 + later)]

        if not is_interrupted:
            case.restore_copy("--overwrite", f"--backup={rolled_back}")
            assert case.numbers(case.copy) == [*range(15), *range(100, 115)]
        case.publish([300])
        assert 0 < case.back_up("--keep=1")["copiedBytes"] < 200, "the next increment continues the new history"
        case.restore_copy("--overwrite")
        assert case.read(case.copy) == case.read(case.name)
