"""A list of ledgers that is in the archive, in a page and in the topic record. Its start is trimmed.

Each ledger has one message. The compacted view spans more ledgers than its summary lists.
"""

from typing import Any

from harness.waiting import wait_until

from .. import traffic
from ..deployment import Deployment

TRIMMED, OFFLOADED, COUNT = 4, 36, 70
KEPT = [str(number) for number in range(TRIMMED, COUNT)]


def ledgers(server: Deployment, name: str) -> list[dict[str, Any]]:
    return list(server.rest("GET", f"{traffic.TOPICS}/{name}/internalStats")["ledgers"])


def write(server: Deployment, name: str) -> list[int]:
    """Returns the ids of the ledgers that are kept."""
    path, ids = f"{traffic.TOPICS}/{name}", []
    nodes = f"bucket/**/{2**64 - 1}-*"
    traffic.create_topic(server, name, "keep")
    for number in range(COUNT):
        with traffic.raw(server.url) as raw:
            assert raw.producer(traffic.full_name(name)).name == "PRODUCER_SUCCESS"
            ids.append(raw.publish(b"%d" % number, extra=[(6, f"key-{number}")]).message_id[0])
        server.rest("PUT", f"{path}/unload")
    server.rest("PUT", f"{path}/offload", {"ledgerId": ids[OFFLOADED], "entryId": 0})
    traffic.await_status(server, f"{path}/offload")
    wait_until(lambda: any(server.directory.glob(nodes)), "there is an archive")
    server.rest("PUT", f"{path}/compaction")
    traffic.await_status(server, f"{path}/compaction")
    return ids[TRIMMED:]


def before_kill(server: Deployment, name: str, saved: list[int]) -> None:
    server.rest("POST", f"{traffic.TOPICS}/{name}/subscription/keep/skip/{TRIMMED}")
    wait_until(lambda: ledgers(server, name)[0]["ledgerId"] == saved[0], "the first ledgers are trimmed")


def after_upgrade(server: Deployment, name: str, saved: list[int]) -> None:
    traffic.send(server, f"public/default/{name}", "new")
    after_restart(server, name, saved)
    view = traffic.payloads(server, f"public/default/{name}", "new", is_read_compacted=True)
    assert view == [*map(str, range(COUNT)), "new"]
    server.rest("PUT", f"{traffic.TOPICS}/{name}/offload", {"ledgerId": saved[OFFLOADED], "entryId": 0})
    traffic.await_status(server, f"{traffic.TOPICS}/{name}/offload")


def after_restart(server: Deployment, name: str, saved: list[int]) -> None:
    assert [ledger["ledgerId"] for ledger in ledgers(server, name)][: len(saved)] == saved
    assert traffic.pending(server, name, "keep", "new") == [*KEPT, "new"]
