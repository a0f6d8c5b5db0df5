"""A topic that moved from bookies to the storage class `object`. At the kill, its last entry is only in a log object."""

from harness.rest import metric

from .. import traffic
from ..deployment import Deployment


def send_to_store(server: Deployment, name: str, payload: str) -> None:
    before = sum(metric(server.http, "geminga_wal_log_objects_total"))
    traffic.send(server, f"public/default/{name}", payload)
    assert sum(metric(server.http, "geminga_wal_log_objects_total")) > before, "the message is not in the write-ahead log"


def write(server: Deployment, name: str) -> list[str]:
    traffic.create_topic(server, name, "keep")
    traffic.send(server, f"public/default/{name}", "on bookies")
    server.rest("POST", f"{traffic.TOPICS}/{name}/persistence", {"managedLedgerStorageClassName": "object"})
    server.rest("PUT", f"{traffic.TOPICS}/{name}/unload")
    for payload in ("first", "second"):
        send_to_store(server, name, payload)
    return ["on bookies", "first", "second"]


def before_kill(server: Deployment, name: str, saved: list[str]) -> None:
    send_to_store(server, name, "not flushed")
    saved.append("not flushed")


def after_upgrade(server: Deployment, name: str, saved: list[str]) -> None:
    send_to_store(server, name, "new")
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: list[str]) -> None:
    assert traffic.pending(server, name, "keep", "new") == [*saved, "new"]
