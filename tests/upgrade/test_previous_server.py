"""This build's command line against a server of the previous release, which lacks some routes."""

import pytest

from harness import tools
from harness.names import TOPICS
from harness.server import Server

from .releases import RELEASES

pytestmark = pytest.mark.long


@pytest.fixture
def previous(tmp_path):
    with Server(RELEASES[-1].binary(), tmp_path / "data") as server:
        yield server


def test_users_are_created_and_deleted(binary, previous, tmp_path):
    def users(*arguments):
        return tools.output(binary, "admin", "users", *arguments, "--http", previous.http)

    password = tmp_path / "password"
    password.write_text("a long enough password")
    users("create", "public", "billing", "--password-file", password)
    assert "billing" in users("list", "public")
    users("delete", "public", "billing")
    assert "billing" not in users("list", "public")


def test_a_backup_is_restored(binary, previous, tmp_path):
    backup = tmp_path / "backup"
    backup.mkdir()
    with Server(previous.binary, tmp_path / "source") as source:
        source.rest("PUT", f"{TOPICS}/orders")
        tools.output(binary, "backup", "create", backup, "--http", source.http)
    tools.output(binary, "restore", backup, "--http", previous.http)
    assert previous.rest("GET", TOPICS) == ["persistent://public/default/orders"]
