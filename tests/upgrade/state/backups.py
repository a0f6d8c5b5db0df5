"""What backups leave in a server: a restored topic, an unfinished restore, protected objects, and the hold of a killed backup."""

import struct
from typing import Any

from clients import wire
from harness.rest import request
from harness.waiting import wait_until

from .. import traffic
from ..contents import acknowledge
from ..deployment import Deployment

PAYLOADS = ["offloaded", "acknowledged", "on bookies"]


def place(name: str) -> str:
    return f"places/{name}"


def restore(server: Deployment, name: str, namespace: str) -> None:
    server.geminga("restore", place(name), f"--as={name}/{namespace}")


def read(server: Deployment, namespace: str, last: str) -> list[dict[str, Any]]:
    with traffic.connect(server.url) as client:
        return list(traffic.read(client, f"{namespace}/orders", last))


def objects(server: Deployment) -> set[str]:
    """The offloaded ledgers, which are in a directory for each month."""
    return {str(path.relative_to(server.directory)) for path in server.directory.glob("bucket/*/[0-9]*/*/*/*")}


def fill_and_offload(server: Deployment, topic: str) -> None:
    server.rest("PUT", f"persistent/{topic}")
    server.rest("PUT", f"persistent/{topic}/subscription/app")
    traffic.send(server, topic, *PAYLOADS[:2])
    server.rest("PUT", f"persistent/{topic}/unload")
    traffic.send(server, topic, PAYLOADS[2])
    traffic.offload(server.http, topic)


def envelope(head: bytes) -> bytes:
    """The body of a request of `geminga backup`."""
    start = b"GMBACKUP" + struct.pack("<4I", 1, len(head), 0, 0)
    return start + struct.pack("<I", wire.crc32c(start + head)) + head


def write(server: Deployment, name: str) -> dict[str, Any]:
    namespace = traffic.create_namespace(server, name, retention_policies=traffic.FOREVER)
    fill_and_offload(server, f"{namespace}/orders")
    messages = read(server, namespace, PAYLOADS[-1])
    acknowledge(server.url, f"{namespace}/orders", "app", [messages[1]["id"]])
    server.geminga("backup", "create", place(name), f"--namespace={namespace}", "--refer-to-offloaded")
    restore(server, name, "restored")

    # A missing file interrupts this restore.
    (chunk,) = (server.directory / place(name)).glob("topics/*/log/*")
    hidden = chunk.rename(server.directory / "hidden")
    assert "missing" in server.attempt("restore", place(name), f"--as={name}/unfinished", f"--http={server.http}").stderr
    hidden.rename(chunk)

    # The objects of both topics are now garbage, but the backup protects those of `orders`.
    before = objects(server)
    fill_and_offload(server, f"{namespace}/unprotected")
    (unprotected,) = objects(server) - before
    for topic in ("orders", "unprotected"):
        server.rest("DELETE", f"persistent/{namespace}/{topic}?force=true")
    return {"messages": messages, "unprotected": unprotected}


def before_kill(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    """Sends the first request of a backup."""
    status, text = request(server.http, "PUT", "/admin/v2/backup/holds/1", envelope(wire.message((1, f"{name}/restored"))))
    assert status < 300, text


def check_restored(server: Deployment, namespace: str, saved: dict[str, Any]) -> None:
    *old, new = read(server, namespace, "new")
    assert old == saved["messages"] and new["id"] > old[-1]["id"]
    assert traffic.pending(server, f"{namespace}/orders", "app", "new") == ["offloaded", "on bookies", "new"]


def after_upgrade(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    assert request(server.http, "PUT", f"/admin/v2/namespaces/{name}/unfinished")[0] == 412
    restore(server, name, "unfinished")
    for namespace in (f"{name}/restored", f"{name}/unfinished"):
        traffic.send(server, f"{namespace}/orders", "new")
        check_restored(server, namespace, saved)


def after_restart(server: Deployment, name: str, saved: dict[str, Any]) -> None:
    for namespace in (f"{name}/restored", f"{name}/unfinished"):
        check_restored(server, namespace, saved)
    wait_until(lambda: not (server.directory / saved["unprotected"]).exists(), "the unprotected object is deleted")
    server.geminga("backup", "verify", place(name))
    server.geminga("backup", "create", place(name), f"--namespace={name}/main", "--refer-to-offloaded")
