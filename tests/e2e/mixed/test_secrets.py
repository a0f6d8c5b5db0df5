"""The encryption of access secrets and of the logins of mirrors, in the metadata store and in backups."""

import base64
import os
import subprocess
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest

from benchmarks.remoting import ROUTE, Remoting
from e2e.backup.commands import Backups
from e2e.kafka.managed import PASSWORD
from harness.presets import standalone
from harness.security import token
from harness.server import Server
from harness.waiting import wait_until

USER = "tenants/shop/users/alice"
MIRROR = "namespaces/shop/main/mirror"
ACL = {"resource": "topic", "pattern": "prefixed", "name": "orders", "role": "alice", "operation": "all"}


def new_key() -> str:
    return base64.b64encode(os.urandom(32)).decode()


def secure_server(binary: str, root: Path) -> Server:
    root.mkdir()
    (root / "admin.token").write_text(token("admin"))
    return standalone(binary, root, "rocketmq kafka", secure=True)


def use_keys(server: Server, *keys: str) -> None:
    """The first call restarts the server. Later ones wait until it has read the file."""
    file = server.root / "secrets.key"
    before = server.rest("GET", "secrets/keys")
    file.write_text("\n".join(keys))
    if not before:
        server.environment["GEMINGA_STANDALONE_BROKER_SECRETS_KEY_FILE"] = str(file)
        server.restart()
    wait_until(lambda: server.rest("GET", "secrets/keys") != before, "the keys are loaded")


def counts(status: Any) -> list[int]:
    return [status["unencrypted"], status["underOlderKeys"], status["underCurrentKey"], len(status["unreadable"])]


def signs(server: Server, key: str) -> bool:
    with Remoting(server.address, (f"shop/main/{key}", f"{key}-secret")) as client:
        return bool(client.attempt(ROUTE, topic="orders").code == 0)


def findings(server: Server) -> list[str]:
    return [it["cause"] for it in server.rest("GET", "doctor")["findings"] if it["cause"].startswith("secrets")]


def backups(server: Server, place: Path) -> Backups:
    return Backups(server.binary, place, server.http, (f"--token-file={server.root}/admin.token",))


def add_user(server: Server) -> None:
    server.create_tenant("shop")
    server.rest("PUT", "persistent/shop/main/orders")
    server.rest("PUT", USER, {"password": PASSWORD})
    server.rest("POST", "namespaces/shop/main/acls", [ACL])
    server.rest("PUT", f"{USER}/accessKeys/old", {"secret": "old-secret"})


def test_a_key_is_added_and_rotated(binary: str, tmp_path: Path) -> None:
    first, second = new_key(), new_key()
    with secure_server(binary, tmp_path / "source") as source, secure_server(binary, tmp_path / "server") as server:
        add_user(server)
        with pytest.raises(HTTPError, match="412"):
            server.rest("POST", "secrets/encrypt")
        use_keys(server, first)
        server.rest("PUT", f"{USER}/accessKeys/new", {"secret": "new-secret"})
        login = {"mechanism": "PLAIN", "username": "public/default", "password": token("admin")}
        server.rest("PUT", MIRROR, {"bootstrapServers": [source.address_of("kafka")], "sasl": login})
        stored = Path(server.data_dir, "metadata.redb").read_bytes()
        assert [secret.encode() in stored for secret in ("old-secret", "new-secret", token("admin"))] == [True, False, False]
        assert (counts(server.rest("GET", "secrets")), findings(server)) == ([1, 0, 2, 0], ["secrets_not_encrypted"])

        use_keys(server, second, first)
        assert counts(server.rest("GET", "secrets")) == [1, 2, 0, 0] and signs(server, "new")
        assert counts(server.rest("POST", "secrets/encrypt")) == [0, 0, 3, 0]
        use_keys(server, first)
        assert (signs(server, "new"), findings(server)) == (False, ["secrets_unreadable"])
        use_keys(server, second)
        assert signs(server, "old") and signs(server, "new") and not findings(server)
        assert server.rest("GET", MIRROR)["error"] is None


def test_a_restore_without_the_key_lists_the_secrets_and_has_everything_else(binary: str, tmp_path: Path) -> None:
    key = new_key()
    with secure_server(binary, tmp_path / "source") as source:
        add_user(source)
        use_keys(source, key)
        backups(source, tmp_path / "backups").run("create")
    with secure_server(binary, tmp_path / "target") as target:
        done = subprocess.run(backups(target, tmp_path / "backups").command("restore"), capture_output=True, text=True)
        assert done.returncode == 0 and "the access key old of the user shop/alice" in done.stderr, done.stderr
        assert target.rest("GET", "namespaces/shop/main/acls") == [ACL]
        assert not signs(target, "old")
        use_keys(target, key)
        assert signs(target, "old")


def test_a_bad_key_file_stops_the_start(binary: str, tmp_path: Path) -> None:
    server = secure_server(binary, tmp_path / "server")
    server.environment["GEMINGA_STANDALONE_BROKER_SECRETS_KEY_FILE"] = str(server.root / "admin.token")
    with pytest.raises(RuntimeError, match="32 bytes in base64"):
        server.start()
